"""Random calls about executors, processes and workflows."""

import base64
import itertools
import os
import subprocess
import time

from colony import CANCELLED, FAILED, RUNNING, SUCCESSFUL, WAITING, Colony

UNKNOWN_ID = "5" * 64
VALUES = ["", "a", "åäö \"<&>\n", 7, -1.5, True, None, [1, ["x"]], {"Key": {"b": None}}]
LOCATIONS = ["", "", "Lab", "lab", "edge"]


def weight(number):
    """Marks a method as a step that is chosen with this relative frequency."""

    def mark(step):
        step.weight = number
        return step

    return mark


class RandomCalls(Colony):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.pick, self.numbers, self.outsider = self.rng.choice, itertools.count(), self.new_key()
        self.processes, self.graphs, self.attributes, self.succeeded, self.log_times = [], [], [], set(), [0]
        for name in "abc":
            self.register(name)

    def run(self, count):
        steps = [getattr(self, name) for name in dir(self) if hasattr(getattr(self, name), "weight")]
        for step in self.rng.choices(steps, [step.weight for step in steps], k=count):
            step()

    def chance(self, percent):
        return self.rng.randrange(100) < percent

    def values(self):
        return self.rng.sample(VALUES, self.rng.randrange(4))

    def recent(self, ids):
        return self.pick(ids[-8:]) if ids and self.chance(95) else UNKNOWN_ID

    def count(self):
        return self.pick([100, 100, 100, 20, 3, 1, 0, -1, 101])

    def call(self, kind, signer=None, /, **message):
        """Sends a call, by default as the user, and sometimes with a key that has no rights."""
        if self.chance(4):
            return self.pair.call(kind, self.outsider, is_authorized=False, **message)
        return self.pair.call(kind, signer or self.user, **message)

    def ask_maybe(self, kind, signer=None, /, **message):
        return self.call(kind, signer, colonyname=self.name, **message)

    def executor(self):
        return self.pick(sorted(self.executors.items()))

    def register(self, name):
        hardware = [{"model": "m", "cpu": "4000m", "gpu": {"name": "g", "count": 1}, "network": ["n"]}]
        capabilities = self.pick([{}, {"hardware": hardware, "software": [{"name": "s", "type": "k"}]}])
        self.add_executor(
            name, executortype=self.pick("tttu"), locationname=self.pick(LOCATIONS), capabilities=capabilities
        )

    def random_spec(self, name, **fields):
        options = {
            "executortype": self.pick("tu"),
            "executornames": self.pick([["*"], [self.executor()[0]], ["*", self.executor()[0]], []]),
            "locationname": self.pick(LOCATIONS),
            "cpu": self.pick(["500m", "2000m", "2"]),
            "mem": self.pick(["1Gi", "100M", "512MiB"]),
            "storage": "10Gi",
            "nodes": 2,
            "walltime": 60,
            "gpu": {"name": "g", "mem": self.pick(["", "1Gi"]), "count": 1, "nodecount": self.pick([0, 2])},
        }
        conditions = {name: value for name, value in options.items() if self.chance(20)}
        options = {
            "args": self.values(),
            "kwargs": dict(zip("aBc", self.values())),
            "env": self.pick([{"A": "1"}, {"b": "", "C": "x y"}]),
            "label": self.pick(["red", "blue"]),
            "priority": self.pick([-2, 1, 3]),
            "maxwaittime": self.pick([-1, 9000]),
            "maxexectime": 9000,
            "maxretries": self.pick([-1, 2]),
            "channels": ["chat"],
            "fs": {"mount": "/cfs", "snapshots": [{"label": "/a", "dir": "/b", "keepfiles": True}]},
        }
        chosen = {name: value for name, value in options.items() if self.chance(40)}
        return self.spec(name, conditions, **{**chosen, "funcname": self.pick("fg"), **fields})

    def random_workflow(self, has_one_leaf=False):
        # Colonies assigns the processes of a workflow in random order unless their priorities differ.
        priorities, specs = self.rng.sample(range(-3, 6), self.rng.randint(1, 5)), []
        for index, priority in enumerate(priorities):
            specs.append(self.random_spec(f"n{index}", priority=priority))
            parents = index if has_one_leaf else self.rng.randint(0, min(index, 2))
            specs[-1]["conditions"]["dependencies"] = [f"n{i}" for i in self.rng.sample(range(index), parents)]
        return {"colonyname": self.name, "functionspecs": specs}

    def target(self):
        """Returns a process, most often a running one, and most often the key of its executor."""
        running = self.chance(75) and self.ask("getprocesses", state=RUNNING, count=100)
        process = self.pick(running) if running else self.process(self.recent(self.processes))
        process = process or {"processid": UNKNOWN_ID, "state": WAITING, "processgraphid": "", "spec": {}}
        keys = [key for key in self.executors.values() if key.id == process.get("assignedexecutorid")]
        return process, keys[0] if keys and self.chance(90) else self.executor()[1]

    def repair_workflow(self, graph, since):
        """Undoes two intended differences in Colonies' database, after a workflow has failed or was cancelled.

        Colonies also marks the successful processes as failed. It gives the others no end time, or end times
        in random order.
        """
        succeeded = ",".join(f"'{id}'" for id in self.succeeded | {""})
        statements = f"""
            UPDATE prod_processes SET state = 2 WHERE processgraph_id = '{graph}' AND process_id IN ({succeeded});
            UPDATE prod_processes p SET end_time = now() + rank * interval '1 microsecond'
            FROM (SELECT process_id, row_number() OVER (ORDER BY nodename) AS rank FROM prod_processes
                  WHERE processgraph_id = '{graph}' AND state > 2
                  AND (end_time > to_timestamp({since}) OR end_time < '1970-01-01')) ended
            WHERE p.process_id = ended.process_id"""
        subprocess.run([os.environ.get("PSQL", "psql"), "-Xq", "-v", "ON_ERROR_STOP=1", "-c", statements], check=True)

    @weight(2)
    def change_executor(self):
        name, key = self.executor()
        match self.rng.randrange(6):
            case 0:
                self.register(name[-1])
            case 1:
                self.ask("removeexecutor", self.owner, executorname=name)
                self.ask("getexecutor", executorname=name)
                self.pair.call("getstatistics", self.server_key)
                self.register(name[-1])
            case 2:
                self.ask(self.pick(["rejectexecutor", "removeexecutor"]), self.owner, executorname=name)
                self.pair.call("assignprocess", key, colonyname=self.name, timeout=-1)
                self.ask("approveexecutor", self.owner, executorname=name)
            case 3:
                allocations = {"projects": {"P": {"allocatedcpu": 5, "usedcpu": self.rng.randrange(5)}}}
                self.ask_maybe("reportallocation", key, executorname=self.executor()[0], allocations=allocations)
            case 4:
                self.ask_maybe("updateexecutor", key, executorname=name, capabilities={"software": [{"name": "n"}]})
            case 5:
                kind = self.pick(["approveexecutor", "rejectexecutor", "removeexecutor"])
                self.ask_maybe(kind, self.owner, executorname="nobody")

    @weight(2)
    def read_executors(self):
        name, key = self.executor()
        self.ask_maybe("getexecutors")
        self.ask_maybe("getexecutor", executorname=self.pick([name, "nobody"]))
        self.ask_maybe("getexecutorbyid", executorid=self.pick([key.id, UNKNOWN_ID]))

    @weight(8)
    def submit_process(self):
        invalid = self.pick([{"priority": 50001}, {"priority": -50001}]) if self.chance(5) else {}
        spec = self.random_spec("", **invalid)
        if self.chance(3):
            spec["conditions"].update(self.pick([{"mem": "12"}, {"cpu": "xm"}, {"gpu": {"mem": "much"}}]))
        if process := self.call("submitfuncspec", self.pick([self.user, self.executor()[1]]), spec=spec):
            self.processes.append(process["processid"])

    @weight(4)
    def submit_workflow(self):
        workflow = self.random_workflow()
        # Avoided: with an unknown dependency, Colonies stores a workflow that makes its lists fail.
        if self.chance(5):
            workflow["functionspecs"].append(self.spec(self.pick(["", "n0"])))
        if graph := self.call("submitworkflowspec", spec=workflow):
            self.graphs.append(graph["processgraphid"])
            self.processes += graph["processids"]

    @weight(18)
    def assign_process(self):
        offers = [{"availablecpu": self.pick(["0m", "1000m", "4"])}, {"availablemem": self.pick(["0Mi", "600Mi"])}]
        self.ask_maybe("assignprocess", self.executor()[1], timeout=-1, **self.pick(offers + [{}] * 6))

    @weight(12)
    def close_process(self):
        process, key = self.target()
        id, since = process["processid"], time.time()
        if self.chance(25):
            closed = self.call("closefailed", key, processid=id, errors=self.pick([[], ["a", "b\n"]]))
            if closed is not None and process["processgraphid"]:
                self.repair_workflow(process["processgraphid"], since)
        # Avoided: Colonies stores the output of a close that it rejects, and closes a process twice.
        elif process["state"] != SUCCESSFUL:
            out = self.values() if process["state"] < SUCCESSFUL else []
            if self.call("closesuccessful", key, processid=id, out=out) is not None:
                self.succeeded.add(id)
        self.process(id)

    @weight(3)
    def set_output(self):
        process, key = self.target()
        self.call("setoutput", key, processid=process["processid"], out=self.values())

    @weight(3)
    def use_attributes(self):
        process, key = self.target()
        attribute = {"targetid": process["processid"], "targetcolonyname": self.name, "value": self.pick("xy")}
        attribute.update(attributetype=self.rng.randrange(3), key=f"k{next(self.numbers)}")
        if added := self.call("addattribute", key, attribute=attribute):
            self.attributes.append(added["attributeid"])
        self.attributes += [attribute["attributeid"] for attribute in process.get("attributes", [])]
        self.call("getattribute", attributeid=self.recent(self.attributes))

    @weight(5)
    def write_log(self):
        process, key = self.target()
        message = self.pick(["one\n", "tw", "50% done", "a_b", "axb", ""])
        if self.chance(75):
            self.call("addlog", key, processid=process["processid"], message=message)
        else:
            self.ask_maybe("addexecutorlog", key, executorname=self.executor()[0], message=message)

    @weight(5)
    def read_logs(self):
        source = self.pick([{"processid": self.target()[0]["processid"]}, {"executorname": self.executor()[0]}])
        count, since = self.pick([500, 500, 2, 0, 501, -1]), self.pick([0, self.pick(self.log_times)])
        logs = self.ask_maybe("getlogs", count=count, since=since, latest=self.chance(30), **source)
        self.log_times += [log["timestamp"] for log in logs or []]
        text = self.pick(["", "one", "a_b", "a\\_b", "5%e", "%"])
        # Avoided: which matches a short list has is up to PostgreSQL.
        self.ask_maybe("searchlogs", text=text, days=self.pick([1, 30, 31, 0]), count=self.pick([100, 100, 0, -1, 101]))

    @weight(3)
    def use_channel(self):
        process, key = self.target()
        # Avoided: Colonies drops the entries of a closed process.
        if process["state"] == RUNNING:
            named = {"processid": process["processid"], "name": "chat"}
            entry = {"sequence": next(self.numbers), "inreplyto": self.pick([0, 1])}
            entry.update(payloadtype=self.pick(["", "end"]), payload=self.pick([[0, 255], base64.b64encode(b"hi").decode()]))
            if "chat" in process["spec"].get("channels", []) or key.id == process["assignedexecutorid"]:
                self.call("channelappend", key, **named, **entry)
            self.call("channelread", key, **named, afterseq=self.pick([0, 0, 1, 9]), limit=self.pick([0, 1, 5]))

    @weight(3)
    def add_child(self):
        parent, key = self.target()
        if parent["processid"] == UNKNOWN_ID:
            return
        # Avoided: Colonies does not make another process wait for the new one if it is already ready.
        before = self.pick([""] + sorted(parent["children"], key=lambda id: self.process(id)["spec"]["nodename"]))
        spec = self.random_spec(f"x{next(self.numbers):05}")
        child = {"processgraphid": parent["processgraphid"], "parentprocessid": parent["processid"], "spec": spec}
        if before and self.process(before)["state"] != WAITING:
            before = ""
        if added := self.call("addchild", key, **child, childprocessid=before, insert=not before and self.chance(50)):
            self.processes.append(added["processid"])

    @weight(3)
    def cancel_or_remove_process(self):
        self.call(self.pick(["cancelprocess", "removeprocess"]), processid=self.recent(self.processes))

    @weight(2)
    def cancel_or_remove_workflow(self):
        graph, since = self.recent(self.graphs), time.time()
        kind = self.pick(["cancelprocessgraph", "removeprocessgraph"])
        if self.call(kind, processgraphid=graph) is not None and kind == "cancelprocessgraph":
            self.repair_workflow(graph, since)

    @weight(0.7)
    def remove_all(self):
        state = self.pick([WAITING, RUNNING, SUCCESSFUL, FAILED, CANCELLED, -1, 9])
        # Avoided: these removals of Colonies also take parts of other workflows, so those go too.
        if state == -1 or self.chance(30):
            self.ask_maybe("removeallprocessgraphs", self.owner, state=state)
            self.ask("getprocessgraphs", state=state, count=100)
            self.ask("removeallprocessgraphs", self.owner, state=-1)
        self.ask_maybe("removeallprocesses", self.owner, state=state)

    @weight(8)
    def list_processes(self):
        filters = {"executortype": self.pick("tu"), "label": "red", "initiator": self.pick(["ann", "nobody"])}
        filters = {name: value for name, value in filters.items() if self.chance(20)}
        # Avoided: an added child has no initiator in Colonies, but it is never a user.
        self.ask_maybe("getprocesses", state=self.pick([0, 1, 2, 3, 4, 0, 1, 2, 3, 9]), count=self.count(), **filters)

    @weight(2)
    def read_history(self):
        executor = self.pick(["", self.executor()[1].id])
        self.ask_maybe("getprocesshist", state=self.rng.randrange(5), seconds=self.pick([86400, 0]), executorid=executor)

    @weight(5)
    def read_workflows(self):
        self.call("getprocessgraph", processgraphid=self.recent(self.graphs))
        self.ask_maybe("getprocessgraphs", state=self.pick([0, 1, 2, 3, 4, 9]), count=self.count())

    @weight(2)
    def read_colony(self):
        self.ask_maybe(self.pick(["getcolony", "getcolonystats", "getcolonystats", "getpausestatus"]))
        self.call(self.pick(["getstatistics", "getcolonies"]), self.server_key)

    @weight(0.5)
    def pause(self):
        self.ask("pauseassignments", self.owner)
        self.assign(self.executor()[1])
        self.ask("getpausestatus")
        self.ask("resumeassignments", self.owner)
