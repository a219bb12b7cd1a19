"""Drives the servers of Colonies through pycolonies: each feature, then many processes while servers may come and go.

usage: colonies.py HOST:PORT,HOST:PORT,... SERVER_KEY [PROCESSES]
"""

import json
import queue
import sys
import threading
import time
from collections import Counter

from crypto import Crypto
from model import FuncSpec, Conditions, Workflow
from pycolonies import Colonies, ColoniesConnectionError, func_spec

SERVERS = [Colonies(host, int(port)) for host, port in (at.rsplit(":", 1) for at in sys.argv[1].split(","))]
SERVER_KEY = sys.argv[2]
PROCESSES = int(sys.argv[3]) if len(sys.argv) > 3 else 200
EXECUTORS = 8
COLONY = "interop"
PATIENCE = 60


class Party:
    """Somebody with a key."""

    def __init__(self) -> None:
        crypto = Crypto()
        self.key = crypto.prvkey()
        self.id = crypto.id(self.key)


OWNER, USER = Party(), Party()


def anywhere(call, lasting=PATIENCE):
    """Asks one server after the other until one answers. What a server refuses is an answer, unless nobody leads."""
    until = time.monotonic() + lasting
    turn = 0
    while True:
        try:
            return call(SERVERS[turn % len(SERVERS)])
        except ColoniesConnectionError as error:
            text = str(error)
            lost = any(part in text for part in ("Connection", "leader", "timed out", "stopped", "Expecting value"))
            if not lost or time.monotonic() > until:
                raise
            turn += 1
            time.sleep(0.05)


def refused(call, part: str) -> None:
    try:
        answer = call()
    except ColoniesConnectionError as error:
        assert part in str(error), error
    else:
        raise AssertionError(f"{answer} and no refusal with {part!r}")


def executor(name: str, kind: str) -> Party:
    party = Party()
    told = {"executorid": party.id, "executorname": name, "executortype": kind, "colonyname": COLONY}
    anywhere(lambda server: server.add_executor(told, OWNER.key))
    anywhere(lambda server: server.approve_executor(COLONY, name, OWNER.key))
    return party


def spec(name: str, kind: str, after=()) -> FuncSpec:
    conditions = Conditions(colonyname=COLONY, executortype=kind, dependencies=list(after))
    return FuncSpec(nodename=name, funcname=name, args=[name], maxexectime=-1, maxwaittime=-1, conditions=conditions)


def workflow(*specs: FuncSpec) -> Workflow:
    return Workflow(colonyname=COLONY, functionspecs=list(specs))


def features() -> None:
    first, other = SERVERS[0], SERVERS[-1]
    worker = executor("worker", "python")

    # Whatever server is asked, the answer is the same.
    process = first.submit_func_spec(func_spec("echo", ["hello"], COLONY, "python"), USER.key)
    assigned = other.assign(COLONY, 10, worker.key)
    assert assigned.processid == process.processid and assigned.spec.args == ["hello"], assigned
    other.add_log(process.processid, "under way", worker.key)
    other.add_attribute(process.processid, "pages", "7", worker.key)
    done = threading.Timer(0.3, lambda: other.close(process.processid, ["hello", 1, 2.5], worker.key))
    done.start()
    waited = first.wait(process, PATIENCE, USER.key)
    assert waited.state == Colonies.SUCCESSFUL and waited.output == ["hello", 1, 2.5], waited
    assert [log["message"] for log in first.get_process_log(COLONY, process.processid, 10, 0, USER.key)] == ["under way"]
    assert ("pages", "7") in [(one.key, one.value) for one in waited.attributes], waited.attributes
    refused(lambda: first.close(process.processid, ["again"], executor("thief", "python").key), "")
    refused(lambda: first.assign(COLONY, 0, worker.key), "")

    # It waits at one server, and hears of what another one takes.
    late = threading.Timer(0.3, lambda: other.submit_func_spec(func_spec("late", [], COLONY, "python"), USER.key))
    late.start()
    assigned = first.assign(COLONY, PATIENCE, worker.key)
    first.fail(assigned.processid, ["broken"], worker.key)
    failed = other.get_process(assigned.processid, USER.key)
    assert failed.state == Colonies.FAILED and failed.errors == ["broken"], failed

    # Of those that wait, one is woken that has room for the process.
    def wait_with(party: Party, cpu: str) -> None:
        message = {"msgtype": "assignprocessmsg", "colonyname": COLONY, "timeout": 10 * PATIENCE, "availablecpu": cpu}
        taken.put((cpu, first._Colonies__rpc(message, party.key)["spec"]["funcname"]))

    taken = queue.Queue()
    for cpu in ["100m", "900m"]:
        threading.Thread(target=wait_with, args=(executor(cpu, "sized"), cpu), daemon=True).start()
        time.sleep(0.2)
    for cpu in ["900m", "100m"]:
        sized = spec(cpu, "sized")
        sized.conditions.cpu = cpu
        first.submit_func_spec(sized, USER.key)
        assert taken.get(timeout=20) == (cpu, cpu)

    # A workflow, to which a process is added while it runs.
    graph = first.submit_workflow(workflow(spec("a", "python"), spec("b", "python", ["a"]), spec("c", "python", ["b"])), USER.key)
    order = []
    for number in range(4):
        assigned = SERVERS[number % len(SERVERS)].assign(COLONY, 10, worker.key)
        if assigned.spec.nodename == "b":
            assert assigned.input == ["from a"], assigned
            first.add_child(graph.processgraphid, assigned.processid, "", spec("d", "python"), "d", True, worker.key)
        order.append(assigned.spec.nodename)
        other.close(assigned.processid, [f"from {assigned.spec.nodename}"], worker.key)
    assert order == ["a", "b", "d", "c"], order
    assert first.get_processgraph(graph.processgraphid, USER.key).state == Colonies.SUCCESSFUL

    # A cron by the second, and one that is run by hand.
    cron = first.add_cron("tick", "* * * * * *", False, workflow(spec("tick", "ticker")), COLONY, USER.key)
    ticker = executor("ticker", "ticker")
    ticks = []
    for _ in range(3):
        assigned = other.assign(COLONY, 10, ticker.key)
        ticks.append(assigned.submissiontime.replace(microsecond=0))
        other.close(assigned.processid, [], ticker.key)
    assert len(set(ticks)) == 3, f"a cron has run twice for one second: {ticks}"
    first.del_cron(cron["cronid"], USER.key)

    rare = first.add_cron("rare", "0 0 0 29 2 *", True, workflow(spec("rare", "nobody")), COLONY, USER.key)
    rare = first._Colonies__rpc({"msgtype": "addcronmsg", "cron": {**rare, "waitforprevprocessgraph": True}}, USER.key)
    runs = {server.run_cron(rare["cronid"], USER.key)["prevprocessgraphid"] for server in SERVERS}
    assert len(runs) == 1 and "" not in runs, f"a cron does not wait for its run before: {runs}"

    # Three arguments start a workflow.
    generator = {"name": "three", "colonyname": COLONY, "trigger": 3, "timeout": -1}
    generator["workflowspec"] = workflow(spec("packed", "packer")).model_dump_json(by_alias=True)
    generator = first.add_generator(generator, USER.key)
    packer = executor("packer", "packer")
    for argument in ["one", "two", "three"]:
        message = {"msgtype": "packgeneratormsg", "generatorid": generator["generatorid"], "arg": argument}
        other._Colonies__rpc(message, USER.key)
    assigned = first.assign(COLONY, 10, packer.key)
    assert assigned.spec.args == ["one", "two", "three"], assigned
    # All that one collects has to fit into the process that it is for.
    many = first.add_generator({**generator, "name": "many", "trigger": 10_000}, USER.key)
    message = {"msgtype": "packgeneratormsg", "generatorid": many["generatorid"], "arg": "x" * 10_000}
    refused(lambda: other._Colonies__rpc(message, USER.key), "at most 6710 each")
    other._Colonies__rpc({**message, "arg": "x" * 6_000}, USER.key)

    # What is said on a channel at one server is heard at another.
    talk = spec("talk", "python")
    talk.channels = ["chat"]
    process = first.submit_func_spec(talk, USER.key)
    first.assign(COLONY, 10, worker.key)
    heard = []

    def listen(entries) -> bool:
        heard.extend(entry["payload"] for entry in entries)
        return len(heard) < 2

    listener = threading.Thread(
        target=lambda: other.subscribe_channel(process.processid, "chat", USER.key, timeout=PATIENCE, callback=listen)
    )
    listener.start()
    first.channel_append(process.processid, "chat", 1, "hello", worker.key)
    first.channel_append(process.processid, "chat", 2, "there", worker.key)
    listener.join(PATIENCE)
    assert heard == [b"hello", b"there"], heard
    assert len(other.channel_read(process.processid, "chat", 0, 0, USER.key)) == 2
    first.close(process.processid, [], worker.key)

    # A blueprint is looked after by the executors that its definition names.
    definition = {
        "kind": "Lamp",
        "metadata": {"name": "lamps", "colonyname": COLONY},
        "spec": {
            "group": "example.com",
            "version": "v1",
            "names": {"kind": "Lamp", "singular": "lamp", "plural": "lamps"},
            "scope": "Namespaced",
            "handler": {"executorType": "lamps", "functionName": "reconcile"},
        },
    }
    first.add_blueprint_definition(definition, OWNER.key)
    lamp = {"kind": "Lamp", "metadata": {"name": "desk", "colonyname": COLONY}, "spec": {"on": True}}
    first.add_blueprint(lamp, USER.key)
    keeper = executor("keeper", "lamps")
    assigned = other.assign(COLONY, 10, keeper.key)
    assert assigned.spec.funcname == "reconcile", assigned
    other.close(assigned.processid, [], keeper.key)
    first.update_blueprint_status(COLONY, "desk", {"lit": True}, USER.key)
    shown = other.get_blueprint(COLONY, "desk", USER.key)
    assert shown["spec"]["on"] is True and shown["status"] == {"lit": True}, shown
    history = other.get_blueprint_history(shown["blueprintid"], USER.key)
    assert len(history) >= 1, history
    first.remove_blueprint(COLONY, "desk", USER.key)

    # Nobody reaches into another colony, nor anybody with a broken signature.
    stranger = Party()
    refused(lambda: first.get_process(process.processid, stranger.key), "")
    refused(lambda: first.submit_func_spec(func_spec("x", [], COLONY, "python"), stranger.key), "not a member")
    refused(lambda: first.list_colonies(OWNER.key), "Access denied")


def work_off() -> None:
    """Executors at all servers take what they are given; each process is closed once, with what its executor said."""
    submitted = []
    for number in range(PROCESSES):
        # A server may die with the news of a process on its way to an executor: then its time runs out, and it waits again.
        told = func_spec("count", [number], COLONY, "counter", maxexectime=5)
        submitted.append(anywhere(lambda server: server.submit_func_spec(told, USER.key)).processid)
    closed = Counter()
    lock = threading.Lock()

    def run(place: int, party: Party) -> None:
        while True:
            with lock:
                if len(closed) >= len(submitted):
                    return
            try:
                process = anywhere(lambda server: server.assign(COLONY, 1, party.key))
            except ColoniesConnectionError:
                continue
            output = [process.spec.args[0], place]
            try:
                anywhere(lambda server: server.close(process.processid, output, party.key))
            except ColoniesConnectionError as error:
                raise AssertionError(f"an executor can't close its own process: {error}") from error
            with lock:
                closed[process.processid] += 1

    parties = [executor(f"counter{place}", "counter") for place in range(EXECUTORS)]
    threads = [threading.Thread(target=run, args=at, daemon=True) for at in enumerate(parties)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(10 * PATIENCE)
        assert not thread.is_alive(), f"{len(closed)} of {len(submitted)} are closed"
    twice = [process for process, times in closed.items() if times > 1]
    # One that was submitted again by a client that heard nothing is another process; none of ours is missing.
    missing = set(submitted) - set(closed)
    assert not twice and not missing, f"twice: {twice}, never: {missing}"
    for number, process in enumerate(submitted[:20]):
        shown = anywhere(lambda server: server.get_process(process, USER.key))
        assert shown.state == Colonies.SUCCESSFUL and shown.output[0] == number, shown


def main() -> None:
    anywhere(lambda server: server.add_colony({"name": COLONY, "colonyid": OWNER.id}, SERVER_KEY))
    user = {"colonyname": COLONY, "userid": USER.id, "name": "interop", "email": "", "phone": ""}
    anywhere(lambda server: server.add_user(user, OWNER.key))
    features()
    print("features work", flush=True)
    work_off()
    print(json.dumps({"closed": PROCESSES}))


main()
