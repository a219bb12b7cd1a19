"""Tests Colonies servers with pycolonies: each feature, then many processes while servers are restarted.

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
TIMEOUT_SECONDS = 60


class Identity:
    """An identity with a private key."""

    def __init__(self) -> None:
        crypto = Crypto()
        self.key = crypto.prvkey()
        self.id = crypto.id(self.key)


OWNER, USER = Identity(), Identity()


def with_failover(call, retry_seconds=TIMEOUT_SECONDS):
    """Tries the servers in turn until one responds. Only connection and leadership errors are retried."""
    until = time.monotonic() + retry_seconds
    attempt = 0
    while True:
        try:
            return call(SERVERS[attempt % len(SERVERS)])
        except ColoniesConnectionError as error:
            text = str(error)
            lost = any(part in text for part in ("Connection", "leader", "timed out", "stopped", "Expecting value"))
            if not lost or time.monotonic() > until:
                raise
            attempt += 1
            time.sleep(0.05)


def assert_rejected(call, part: str) -> None:
    try:
        result = call()
    except ColoniesConnectionError as error:
        assert part in str(error), error
    else:
        raise AssertionError(f"expected an error containing {part!r}, got {result}")


def executor(name: str, kind: str) -> Identity:
    identity = Identity()
    request = {"executorid": identity.id, "executorname": name, "executortype": kind, "colonyname": COLONY}
    with_failover(lambda server: server.add_executor(request, OWNER.key))
    with_failover(lambda server: server.approve_executor(COLONY, name, OWNER.key))
    return identity


def spec(name: str, kind: str, after=()) -> FuncSpec:
    conditions = Conditions(colonyname=COLONY, executortype=kind, dependencies=list(after))
    return FuncSpec(nodename=name, funcname=name, args=[name], maxexectime=-1, maxwaittime=-1, conditions=conditions)


def workflow(*specs: FuncSpec) -> Workflow:
    return Workflow(colonyname=COLONY, functionspecs=list(specs))


def features() -> None:
    first, other = SERVERS[0], SERVERS[-1]
    worker = executor("worker", "python")

    # Every server returns the same result.
    process = first.submit_func_spec(func_spec("echo", ["hello"], COLONY, "python"), USER.key)
    assigned = other.assign(COLONY, 10, worker.key)
    assert assigned.processid == process.processid and assigned.spec.args == ["hello"], assigned
    other.add_log(process.processid, "under way", worker.key)
    other.add_attribute(process.processid, "pages", "7", worker.key)
    done = threading.Timer(0.3, lambda: other.close(process.processid, ["hello", 1, 2.5], worker.key))
    done.start()
    waited = first.wait(process, TIMEOUT_SECONDS, USER.key)
    assert waited.state == Colonies.SUCCESSFUL and waited.output == ["hello", 1, 2.5], waited
    assert [log["message"] for log in first.get_process_log(COLONY, process.processid, 10, 0, USER.key)] == ["under way"]
    assert ("pages", "7") in [(one.key, one.value) for one in waited.attributes], waited.attributes
    assert_rejected(lambda: first.close(process.processid, ["again"], executor("thief", "python").key), "")
    assert_rejected(lambda: first.assign(COLONY, 0, worker.key), "")

    # An executor waiting on one server receives a process submitted to another.
    late = threading.Timer(0.3, lambda: other.submit_func_spec(func_spec("late", [], COLONY, "python"), USER.key))
    late.start()
    assigned = first.assign(COLONY, TIMEOUT_SECONDS, worker.key)
    first.fail(assigned.processid, ["broken"], worker.key)
    failed = other.get_process(assigned.processid, USER.key)
    assert failed.state == Colonies.FAILED and failed.errors == ["broken"], failed

    # The process goes to a waiting executor that has enough capacity for it.
    def wait_with(identity: Identity, cpu: str) -> None:
        message = {"msgtype": "assignprocessmsg", "colonyname": COLONY, "timeout": 10 * TIMEOUT_SECONDS, "availablecpu": cpu}
        taken.put((cpu, first._Colonies__rpc(message, identity.key)["spec"]["funcname"]))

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

    # A cron that fires every second, and one that is run manually.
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
    waiting = {**rare, "name": "waiting", "waitforprevprocessgraph": True}
    rare = first._Colonies__rpc({"msgtype": "addcronmsg", "cron": waiting}, USER.key)
    runs = {server.run_cron(rare["cronid"], USER.key)["prevprocessgraphid"] for server in SERVERS}
    assert len(runs) == 1 and "" not in runs, f"a cron does not wait for its previous run: {runs}"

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
    # All arguments that a generator collects must fit into one process.
    many = first.add_generator({**generator, "name": "many", "trigger": 10_000}, USER.key)
    message = {"msgtype": "packgeneratormsg", "generatorid": many["generatorid"], "arg": "x" * 10_000}
    assert_rejected(lambda: other._Colonies__rpc(message, USER.key), "at most 1676 bytes each")
    other._Colonies__rpc({**message, "arg": "x" * 1_600}, USER.key)

    # A channel message sent through one server is received through another.
    talk = spec("talk", "python")
    talk.channels = ["chat"]
    process = first.submit_func_spec(talk, USER.key)
    first.assign(COLONY, 10, worker.key)
    received = []

    def listen(entries) -> bool:
        received.extend(entry["payload"] for entry in entries)
        return len(received) < 2

    listener = threading.Thread(
        target=lambda: other.subscribe_channel(process.processid, "chat", USER.key, timeout=TIMEOUT_SECONDS, callback=listen)
    )
    listener.start()
    first.channel_append(process.processid, "chat", 1, "hello", worker.key)
    first.channel_append(process.processid, "chat", 2, "there", worker.key)
    listener.join(TIMEOUT_SECONDS)
    assert received == [b"hello", b"there"], received
    assert len(other.channel_read(process.processid, "chat", 0, 0, USER.key)) == 2
    first.close(process.processid, [], worker.key)

    # A blueprint is reconciled by the executors that its definition names.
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
    reconciler = executor("keeper", "lamps")
    assigned = other.assign(COLONY, 10, reconciler.key)
    assert assigned.spec.funcname == "reconcile", assigned
    other.close(assigned.processid, [], reconciler.key)
    first.update_blueprint_status(COLONY, "desk", {"lit": True}, USER.key)
    fetched = other.get_blueprint(COLONY, "desk", USER.key)
    assert fetched["spec"]["on"] is True and fetched["status"] == {"lit": True}, fetched
    history = other.get_blueprint_history(fetched["blueprintid"], USER.key)
    assert len(history) >= 1, history
    first.remove_blueprint(COLONY, "desk", USER.key)

    # A key from outside the colony, or without the required role, is rejected.
    outsider = Identity()
    assert_rejected(lambda: first.get_process(process.processid, outsider.key), "")
    assert_rejected(lambda: first.submit_func_spec(func_spec("x", [], COLONY, "python"), outsider.key), "not a member")
    assert_rejected(lambda: first.list_colonies(OWNER.key), "Access denied")


def run_processes() -> None:
    """Runs executors concurrently, and checks that each process is closed once with its executor's output."""
    submitted = []
    for number in range(PROCESSES):
        # If a server dies before it delivers an assignment, the process times out and is queued again.
        request = func_spec("count", [number], COLONY, "counter", maxexectime=5)
        submitted.append(with_failover(lambda server: server.submit_func_spec(request, USER.key)).processid)
    closed = Counter()
    lock = threading.Lock()

    def run(index: int, identity: Identity) -> None:
        while True:
            with lock:
                if len(closed) >= len(submitted):
                    return
            try:
                process = with_failover(lambda server: server.assign(COLONY, 1, identity.key))
            except ColoniesConnectionError:
                continue
            output = [process.spec.args[0], index]
            try:
                with_failover(lambda server: server.close(process.processid, output, identity.key))
            except ColoniesConnectionError as error:
                raise AssertionError(f"an executor can't close its own process: {error}") from error
            with lock:
                closed[process.processid] += 1

    identities = [executor(f"counter{index}", "counter") for index in range(EXECUTORS)]
    threads = [threading.Thread(target=run, args=at, daemon=True) for at in enumerate(identities)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(10 * TIMEOUT_SECONDS)
        assert not thread.is_alive(), f"{len(closed)} of {len(submitted)} are closed"
    twice = [process for process, times in closed.items() if times > 1]
    # A submission that was retried after a lost response creates an extra process, but none may be missing.
    missing = set(submitted) - set(closed)
    assert not twice and not missing, f"twice: {twice}, never: {missing}"
    for number, process in enumerate(submitted[:20]):
        fetched = with_failover(lambda server: server.get_process(process, USER.key))
        assert fetched.state == Colonies.SUCCESSFUL and fetched.output[0] == number, fetched


def main() -> None:
    with_failover(lambda server: server.add_colony({"name": COLONY, "colonyid": OWNER.id}, SERVER_KEY))
    user = {"colonyname": COLONY, "userid": USER.id, "name": "interop", "email": "", "phone": ""}
    with_failover(lambda server: server.add_user(user, OWNER.key))
    features()
    print("features work", flush=True)
    run_processes()
    print(json.dumps({"closed": PROCESSES}))


main()
