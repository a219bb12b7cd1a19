"""Sends each call to both servers and compares the responses."""

import json
import re
from collections import Counter
from datetime import datetime

import intended
from intended import ZERO_TIME

# Fields whose values each server generates. They must correspond one to one.
GENERATED = {
    "processid", "processids", "rootprocessids", "processgraphid", "prevprocessgraphid", "targetprocessgraphid",
    "parents", "children", "targetid", "attributeid", "cronid", "generatorid", "functionid", "fileid", "fileids",
    "snapshotid", "locationid", "blueprintid", "blueprintdefinitionid", "historyid", "id", "source", "target",
}  # fmt: skip
# Lists to which Colonies gives no order: they come from a Go map, or from SQL without ORDER BY.
UNORDERED = re.compile(
    r"get(colonies|executors|users|locations|functions|crons|generators|files|filelabels)|searchlogs"
    r"|.*/(attributes|children|nodes|edges|fileids)|getprocessgraphs?/processids"
)
NAME_FIELDS = ("name", "executorname", "funcname", "attributetype", "key", "source", "target", "timestamp")
MEASURED = re.compile(r"(min|max|avg)(wait|exec)time")
TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d")
ID = re.compile(r"[0-9a-f]{64}")
# The same call reaches the servers at different times, and the machine may be busy.
SKEW_SECS = 120


class Mismatch(Exception):
    pass


def seconds(text):
    return datetime.fromisoformat(re.sub(r"\.\d+", "", text).replace("Z", "+00:00")).timestamp()


def order_workflow_members(processes):
    """Colonies inserts the processes of a workflow in random order, so their submission times mean nothing."""
    runs = []
    for process in processes:
        if not (runs and process["processgraphid"] and runs[-1][0]["processgraphid"] == process["processgraphid"]):
            runs.append([])
        runs[-1].append(process)
    return [process for run in runs for process in sorted(run, key=lambda process: process["spec"]["nodename"])]


class ServerPair:
    """Colonies and Quorate. Callers use the IDs of Colonies, which are translated for Quorate."""

    def __init__(self, original, ours):
        self.original, self.ours = original, ours
        self.to_ours, self.to_original = {}, {}
        self.calls, self.successes, self.tolerated = Counter(), Counter(), Counter()
        self.recent, self.problems = [], []

    def translate(self, message):
        message = json.loads(ID.sub(lambda id: self.to_ours.get(id[0], id[0]), json.dumps(message)))
        if "since" in message:
            message["since"] = self.to_ours.get(message["since"], message["since"])
        return message

    def send(self, kind, key, message):
        """Returns both responses without comparing them."""
        self.recent = self.recent[-7:] + [f"{kind} {json.dumps(message)[:400]}"]
        return self.original.call(kind, key, message), self.ours.call(kind, key, self.translate(message))

    def call(self, kind, key, /, is_authorized=True, **message):
        """Returns the body from Colonies, or None if the call failed. Raises Mismatch if the servers differ."""
        original, ours = self.send(kind, key, message)
        self.calls[kind] += 1
        self.compare_responses(kind, original, ours, is_authorized)
        if ours.status != 200:
            return None
        self.successes[kind] += 1
        return [] if original.body is None else original.body

    def subscribe(self, kind, key, /, **message):
        self.recent.append(f"{kind} {message}")
        original = self.original.subscribe(kind, key, message)
        ours = self.ours.subscribe(kind, key, self.translate(message))
        if len(original) != len(ours):
            raise Mismatch(f"{kind}: Colonies sent {original}, Quorate {ours}")
        for pair in zip(original, ours):
            self.compare_responses(kind, *pair, True)

    def compare_responses(self, kind, original, ours, is_authorized):
        if (original.status, original.kind) != (ours.status, ours.kind):
            reason = intended.tolerated_status(kind, original, ours, is_authorized)
            if not reason:
                raise Mismatch(f"{kind}: Colonies {str(original)[:300]}, Quorate {str(ours)[:300]}")
            self.tolerated[reason] += 1
        elif ours.kind == "error":
            self.compare(f"{kind}/status", original.body["status"], ours.body["status"], None)
            if original.body["message"] != ID.sub(lambda id: self.to_original.get(id[0], id[0]), ours.body["message"]):
                self.tolerated["the wording of an error"] += 1
        elif kind == "getprocesshist":
            self.compare(kind, order_workflow_members(original.body or []), order_workflow_members(ours.body), None)
        else:
            self.compare(kind, original.body, ours.body, None)
        if self.problems:
            problems, self.problems = self.problems, []
            raise Mismatch("\n".join(problems[:10]))

    def bind(self, original, ours):
        """Records that two generated values correspond. Returns False if either has another counterpart."""
        if original not in self.to_ours and ours not in self.to_original:
            self.to_ours[original], self.to_original[ours] = ours, original
        return self.to_ours.get(original) == ours

    def sort_key(self, item):
        if isinstance(item, str):
            return self.to_original.get(item, item)
        names = [self.sort_key(str(item.get(field))) for field in NAME_FIELDS]
        return names + [item.get("data", {}).get("label")]

    def compare(self, where, original, ours, parent):
        if isinstance(original, dict) and isinstance(ours, dict):
            nodes = [{node["data"]["label"]: node["id"] for node in graph["nodes"]}
                     for graph in (original, ours) if "rootprocessids" in graph]
            for label in nodes[0].keys() & nodes[1].keys() if nodes else ():
                self.bind(nodes[0][label], nodes[1][label])
            for field in sorted(original.keys() | ours.keys()):
                self.compare(f"{where}/{field}", original.get(field), ours.get(field), original)
        elif isinstance(original, list) and isinstance(ours, list) and len(original) == len(ours):
            if UNORDERED.fullmatch(where):
                original, ours = (sorted(items, key=self.sort_key) for items in (original, ours))
            for pair in zip(original, ours):
                self.compare(where, *pair, parent)
        elif not self.is_equivalent(where, original, ours, parent):
            reason = intended.tolerated_field(where, original, ours, parent)
            if reason:
                self.tolerated[reason] += 1
            else:
                if isinstance(original, list) and isinstance(ours, list):
                    where += f" ({len(original)} and {len(ours)} items)"
                self.problems.append(f"{where}: Colonies {str(original)[:300]!r}, Quorate {str(ours)[:300]!r}")

    def is_equivalent(self, where, original, ours, parent):
        field = where.rsplit("/", 1)[-1]
        if not original or not ours:
            return original == ours
        if where.endswith("/edges/id"):
            return ours == self.translate({"id": original})["id"]
        if field in GENERATED and isinstance(original, str):
            # Running a cron returns different workflows, which must not be paired.
            return where != "runcron/prevprocessgraphid" and self.bind(original, ours)
        if field == "timestamp" and isinstance(original, int):
            return self.bind(original, ours) and abs(original - ours) < SKEW_SECS * 1e9
        if field == "prioritytime":
            return abs(original - ours) < SKEW_SECS * 1e9
        if MEASURED.fullmatch(field) and "functionid" in parent:
            return abs(original - ours) < SKEW_SECS
        if isinstance(original, str) and TIME.match(original) and ZERO_TIME not in (original, ours):
            return abs(seconds(original) - seconds(ours)) < SKEW_SECS
        return original == ours
