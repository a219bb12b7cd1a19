"""The intended differences between Colonies and Quorate. docs/compatibility.md explains each of them.

Three more kinds change the servers' state, so they cannot be tolerated when responses are compared:
`RandomCalls.repair_workflow` undoes one in Colonies' database, the generators avoid those marked "Avoided",
and `scripted.lenient_writes` checks both sides of the rest.
"""

import re
from collections import namedtuple

ZERO_TIME = "0001-01-01T00:00:00Z"

# `where` is matched against "CALL/path/to/field". `holds` receives the values of Colonies and of Quorate, and the
# object of Colonies that has the field.
Difference = namedtuple("Difference", "reason where holds")


def always(*_):
    return True


def is_unset(original, *_):
    return original in (None, "", 0, [], {}, ZERO_TIME)


FIELDS = [
    Difference("an empty list is never null", r".*", lambda old, new, _: old is None and new in ([], {})),
    Difference("a submitted workflow is complete", r"submitworkflowspec/(submissiontime|nodes|edges)", is_unset),
    Difference("a listed workflow has its diagram", r"getprocessgraphs/(nodes|edges)", is_unset),
    Difference("an added child has an initiator", r".*/initiator(id|name)", lambda old, _, p: not old and p["parents"]),
    Difference("a requeued process has no times of its last run", r".*/(execdeadline|starttime|endtime)",
               lambda _, new, process: process["state"] != 1 and new == ZERO_TIME and "spec" in process
               and not process["isassigned"]),
    Difference("an attribute has the state of its process", r".*attribute.*/state", always),
    Difference("a maxexectime of 0 is no limit", r".*/maxexectime", lambda old, new, _: (old, new) == (0, -1)),
    Difference("gpu.nodecount is kept", r".*/gpu/nodecount", is_unset),
    Difference("the layout does not depend on chance", r".*/nodes/position/[xy]", always),
    Difference("server statistics are complete", r"getstatistics/(\w+workflows|\w+executors|cancelled\w+)", is_unset),
    Difference("crons and generators are complete", r"\w+(cron|generator)s?/(nextrun|queuesize)", is_unset),
    Difference("nothing is polled", r".*/checkerperiod", lambda _, new, __: new == 1000),
    Difference("running a cron returns its new state", r"runcron/(lastrun|prevprocessgraphid)", always),
    Difference("firstpack refers to the waiting arguments", r".*/firstpack", lambda _, new, __: new == ZERO_TIME),
    Difference("a generator without a timeout has -1", r".*generators?/timeout", lambda old, new, _: (old, new) == (0, -1)),
    Difference("a function has its executor's type", r"\w+functions?/executortype", is_unset),
    Difference("sequence numbers of files have gaps", r".*/sequencenr", always),
    Difference("the server maintains a blueprint's times", r".*blueprints?/metadata/(created|updated)At", always),
    Difference("an automatic location has a general description", r"getlocations?/description",
               lambda old, new, _: old.startswith(new) and new.startswith("Auto-created")),
]


def tolerated_field(where, original, ours, parent):
    """Returns the reason why a field may differ, or None."""
    for difference in FIELDS:
        if re.fullmatch(difference.where, where) and difference.holds(original, ours, parent):
            return difference.reason
    return None


def tolerated_status(kind, original, ours, is_authorized):
    """Returns the reason why the outcome of a call may differ, or None."""
    if ours.status == 403 and not is_authorized:
        if original.status >= 400:
            return "authorization is checked before anything else"
        if original.body is None and kind in ("getcolonystats", "getprocesshist"):
            return "a denied request has an error, not an empty response"
    if original.status == 403 and not is_authorized and ours.status in (400, 500):
        return "a request that is invalid in itself is rejected as such, whoever signed it"
    return None
