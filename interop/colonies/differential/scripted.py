"""Fixed call sequences for what random ones do not reach: limits, timeouts and subscriptions."""

import json

from colony import FAILED, RUNNING, SUCCESSFUL, WAITING, wait_until
from compare import Mismatch


def long_lists(colony):
    pair, key = colony.pair, colony.add_executor("e")
    workflow = json.dumps({"colonyname": colony.name, "functionspecs": [colony.spec()]})
    definition = {"metadata": {"name": "d", "colonyname": colony.name}, "spec": {"names": {"kind": colony.name}}}
    pair.call("addblueprintdefinition", colony.owner, blueprintdefinition=definition)
    blueprint = {"kind": colony.name, "metadata": {"name": "b", "colonyname": colony.name}, "spec": {}}
    blueprint_id = pair.call("addblueprint", key, blueprint=blueprint)["blueprintid"]
    for number in range(105):
        named = {"colonyname": colony.name, "name": f"n{number}", "workflowspec": workflow}
        pair.call("addcron", key, cron={**named, "interval": 90000})
        pair.call("addgenerator", key, generator={**named, "trigger": 2, "timeout": -1})
        pair.call("updateblueprint", key, blueprint={**blueprint, "spec": {"n": number}})
        colony.submit(channels=["c"])
    colony.ask("getcrons", count=1000)
    colony.ask("getgenerators", count=1000)
    # Which generators a shorter list has is up to PostgreSQL.
    if [len(some.body) for some in pair.send("getgenerators", key, {"colonyname": colony.name, "count": 11})] != [11, 11]:
        raise Mismatch("the number of generators was not limited")
    colony.ask("getprocesses", state=WAITING, count=100)
    colony.ask("getprocesshist", state=WAITING, seconds=86400)
    pair.call("getblueprinthistory", key, blueprintid=blueprint_id, limit=0)
    id = colony.assign(key)["processid"]
    for number in range(1005):
        entry = {"processid": id, "name": "c", "sequence": number, "payload": [number % 256]}
        # Colonies limits the rate of a channel's entries.
        wait_until("Colonies accepts the entry", lambda: pair.original.call("channelappend", key, entry).status == 200)
        pair.ours.call("channelappend", key, pair.translate(entry))
    # The waiting makes the timestamps differ by an unknown amount.
    channels = pair.send("channelread", key, {"processid": id, "name": "c", "afterseq": 0, "limit": 0})
    if [len(channel.body) for channel in channels] != [1005, 1005]:
        raise Mismatch("a channel was not read completely")


def large_values(colony):
    key, text = colony.add_executor("e"), "x" * (10 << 20)
    id = colony.submit(args=[text[: 2 << 20]], channels=["c"])
    colony.assign(key)
    colony.pair.call("addlog", key, processid=id, message=text[: 2 << 20])
    colony.pair.call("channelappend", key, processid=id, name="c", sequence=1, payload=text + "xxxx" * 700_000)
    colony.pair.call("closesuccessful", key, processid=id, out=[text])
    colony.process(id)


def timeouts(colony):
    pair, key = colony.pair, colony.add_executor("e")

    def wait_for(id, state):
        is_reached = lambda: all(r.body["state"] == state for r in pair.send("getprocess", key, {"processid": id}))
        wait_until(f"the process is in state {state}", is_reached)
        colony.process(id)

    def assign():
        # The process may time out before the responses are compared.
        if [response.status for response in pair.send("assignprocess", key, request)] != [200, 200]:
            raise Mismatch("the process was not assigned")

    request = {"colonyname": colony.name, "timeout": -1}
    id = colony.submit(maxexectime=1, maxretries=1)
    for state in (WAITING, FAILED):
        assign()
        wait_for(id, state)
    colony.ask("assignprocess", key, timeout=1)
    colony.ask("assignprocess", key, timeout=0)
    colony.ask("assignprocess", timeout=-1)
    submitted = pair.send("submitfuncspec", key, {"spec": colony.spec(maxwaittime=1)})
    pair.bind(*(response.body["processid"] for response in submitted))
    wait_for(submitted[0].body["processid"], FAILED)


def subscriptions(colony):
    pair, key = colony.pair, colony.add_executor("e")
    id = colony.submit(channels=["c"])
    colony.assign(key)
    pair.call("channelappend", key, processid=id, name="c", sequence=1, payload=[1])
    named = {"colonyname": colony.name, "executortype": "t", "timeout": 1}
    for process, state in [(id, RUNNING), (id, SUCCESSFUL), ("5" * 64, RUNNING)]:
        pair.subscribe("subscribeprocess", key, processid=process, state=state, **named)
    pair.subscribe("subscribeprocesses", key, state=WAITING, **named)
    for channel in ("c", "unknown"):
        pair.subscribe("subscribechannel", key, processid=id, name=channel, afterseq=0, timeout=1)


def user_is_also_an_executor(colony):
    colony.add_executor("e", colony.user)
    colony.submit()
    colony.pair.call("closesuccessful", colony.user, processid=colony.assign(colony.user)["processid"])
    colony.ask("removeexecutor", colony.owner, executorname=f"{colony.name}-e")
    colony.ask("getusers")


def lenient_writes(colony):
    """Intended differences: one server accepts what the other rejects."""
    pair, key = colony.pair, colony.add_executor("e")
    id = colony.submit()
    colony.assign(key)
    attribute = {"targetid": id, "attributetype": 1, "key": "k", "value": "v"}
    pair.send("addattribute", key, {"attribute": attribute})
    second = {"executorid": key.id, "executorname": "second", "executortype": "t", "colonyname": colony.name}
    cycle = [colony.spec("a"), colony.spec("b", {"dependencies": ["c"]}), colony.spec("c", {"dependencies": ["b"]})]
    for kind, signer, message, statuses in [
        ("addattribute", key, {"attribute": attribute}, [400, 200]),
        ("closesuccessful", key, {"processid": id, "out": [1]}, [200, 200]),
        ("closesuccessful", key, {"processid": id, "out": [1]}, [200, 200]),
        ("closesuccessful", key, {"processid": id, "out": [2]}, [200, 400]),
        ("addexecutor", colony.owner, {"executor": second}, [200, 400]),
        ("submitworkflowspec", colony.user, {"spec": {"colonyname": colony.name, "functionspecs": cycle}}, [200, 400]),
    ]:
        responses = pair.send(kind, signer, message)
        if [response.status for response in responses] != statuses:
            raise Mismatch(f"{kind}: expected the statuses {statuses}, but got {responses}")


ALL = [long_lists, large_values, timeouts, subscriptions, user_is_also_an_executor, lenient_writes]
