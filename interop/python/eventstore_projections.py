"""Tests projections with kurrentdbclient and HTTP: features, hostile scripts, permissions, and failover under load.

usage: eventstore_projections.py HOST:PORT,HOST:PORT,... CA-FILE STOP-FILE

The load stops when STOP-FILE exists.
"""

import base64
import itertools
import json
import os
import ssl
import sys
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from kurrentdbclient import KurrentDBClient, NewEvent, StreamState
from kurrentdbclient.exceptions import KurrentDBClientError, NotFoundError

NODES, CA, STOP = sys.argv[1].split(","), sys.argv[2], sys.argv[3]
ADMIN, OPS = "admin:changeit", "ops:changeit"
TLS = ssl.create_default_context(cafile=CA)
NODE_CYCLE = itertools.cycle(NODES)
COUNT = "when({$init: () => ({n: 0}), $any(s) { s.n++ }})"


def connect() -> KurrentDBClient:
    return KurrentDBClient(f"kdb://{ADMIN}@{next(NODE_CYCLE)}", root_certificates=open(CA, "rb").read())


def http(line, body="", user=ADMIN, kind="T"):
    """Sends a request to the next node, and returns the status and body."""
    method, path = line.split()
    headers = {"Authorization": b"Basic " + base64.b64encode(user.encode()), "Content-Type": "application/json", "ES-EventType": kind}
    if kind == "$>":
        headers["Content-Type"] = "application/octet-stream"
    request = urllib.request.Request(f"https://{next(NODE_CYCLE)}{path}", body.encode() or None, headers, method=method)
    try:
        response = urllib.request.urlopen(request, context=TLS)
    except urllib.error.HTTPError as error:
        response = error
    return response.status, response.read().decode()


def wait_for_value(get_value, expected) -> None:
    until = time.monotonic() + 60
    while (seen := get_value()) != expected:
        assert time.monotonic() < until, f"{seen} is not {expected}"
        time.sleep(0.05)


def events(numbers, kind="Added"):
    return [NewEvent(type=kind, data=b'{"n": %d}' % n) for n in numbers]


def append(stream, *numbers, kind="Added") -> None:
    client.append_to_stream(stream, current_version=StreamState.ANY, events=events(numbers, kind))


def create(name, query) -> None:
    client.create_projection(name=name, query=query, emit_enabled=True, track_emitted_streams=True)


def state(name, partition=""):
    return client.get_projection_state(name, partition=partition).value


def read(stream):
    try:
        return [json.loads(one.data or "null") for one in client.get_stream(stream, resolve_links=True)]
    except NotFoundError:
        return []


def assert_faulted(name, expected_reason) -> None:
    wait_for_value(lambda: client.get_projection_statistics(name).status, "Faulted")
    reason = client.get_projection_statistics(name).state_reason
    assert expected_reason in reason, f"{name}: {reason}"


def life_cycle() -> None:
    query = """fromStream('in').when({
        $init: () => ({sum: 0}),
        Added(s, e) { s.sum += %d * e.data.n; emit('sums', 'Sum', s); linkTo('shared', e) },
    }).outputState()"""
    sums = lambda *all: [{"sum": one} for one in all]
    append("in", 1, 2)
    append("in", 100, kind="Other")
    create("sum", query % 1)
    wait_for_value(lambda: state("sum"), {"sum": 3})
    assert read("sums") == read("$projections-sum-result") == sums(1, 3)
    assert [http("POST /projections/continuous?name=sum", "fromAll()")[0], http("DELETE /projection/sum")[0]] == [409, 400]
    client.disable_projection("sum")
    append("in", 3)
    append("shared", 77)
    client.update_projection("sum", query=query % 10, emit_enabled=True)
    client.enable_projection("sum")
    wait_for_value(lambda: read("sums"), sums(1, 3, 33))
    client.reset_projection("sum")
    wait_for_value(lambda: read("sums"), sums(10, 30, 60))
    assert [one["n"] for one in read("shared")] == [77, 3, 1, 2, 3], "a reset must not remove events written by others"
    client.disable_projection("sum")
    client.delete_projection("sum", delete_emitted_streams=True)
    wait_for_value(lambda: http("POST /projections/continuous?name=sum", f"fromStream('in').{COUNT}.outputState()")[0], 201)
    wait_for_value(lambda: read("$projections-sum-result"), [{"n": n} for n in (1, 2, 3, 4)])
    assert read("sums") == []


def copies() -> None:
    def write_original(data, kind, metadata=b""):
        event = NewEvent(type="T", data=data, metadata=metadata, content_type=f"application/{kind}")
        client.append_to_stream("original", current_version=StreamState.ANY, events=[event])

    write_original(b'{"n":  12345678901234567890}', "json", b'{"a": 1, "b": 1, "$own": 1, "$correlationId": "c"}')
    write_original(b"7", "octet-stream")
    create("copy", "fromStream('original'); on_event('T', (s, e) => copyTo('copied', e, {b: 2}))")
    wait_for_value(lambda: len(read("copied")), 2)
    original, copied = ([(one.type, one.data, one.content_type) for one in client.get_stream(name)] for name in ("original", "copied"))
    assert original == copied, copied
    metadata = json.loads(client.get_stream("copied")[0].metadata)
    assert [metadata.get(name) for name in ("a", "b", "$own", "$correlationId")] == [1, 2, None, "c"], metadata
    write_original(b"\xff", "octet-stream")
    assert_faulted("copy", "JSON or text")


def sources_and_partitions() -> None:
    # More than a page of one stream lies between two events of the other.
    for stream, numbers in [("a-1", [0]), ("b-1", range(1, 700)), ("a-2", [700]), ("b-1", [701]), ("a-1", [702])]:
        append(stream, *numbers)
    in_order = "when({$init: () => 0, Added(n, e) { if (e.data.n != n) throw e.bodyRaw; return n + 1 }})"
    assert http("POST /projections/transient?name=merged", f"fromStreams('$ce-a', 'b-1').{in_order}")[0] == 201
    wait_for_value(lambda: json.loads(http("GET /projection/merged")[1])["status"], "Completed/Stopped")
    assert http("GET /projection/merged/result") == (200, "703")
    create("each", f"""fromCategory('a').foreachStream().{COUNT}.when({{$deleted(s, _, name, soft) {{ s.soft = soft }}}})
        .filterBy(s => s.n > 1).transformBy(s => s.n * 10).outputTo('tens', 'tens_{{0}}')""")
    create("parity", """fromCategories(['a', 'b']).partitionBy(e => e.data.n == 0 ? null : e.data.n % 2).when({
        $init: () => 0, $initShared: () => 0, Added: ([own, all]) => [own + 1, all + 1] })""")
    wait_for_value(lambda: [state("parity", partition) for partition in ("0", "1", "")], [351, 351, 702])
    wait_for_value(lambda: read("tens"), [None, None, 20])
    assert read("tens_a-1") == [None, 20] and http("GET /projection/each/result?partition=a-1")[1] == "20"
    client.delete_stream("a-1", current_version=StreamState.ANY)
    client.tombstone_stream("a-2", current_version=StreamState.ANY)
    wait_for_value(lambda: [state("each", "a-1"), state("each", "a-2")], [{"n": 2, "soft": True}, {"n": 1, "soft": False}])
    for option in ["false", "true"]:
        create(option, f"options({{$includeLinks: {option}}}); fromAll().when({{$init: () => 0, $any: (n, e) => n + (e.bodyRaw == '0@rare' || e.eventType == 'Rare')}})")
    append("rare", 1, kind="Rare")
    create("linking", "fromStream('rare').when({Rare(s, e) { linkTo('links-1', e) }})")
    wait_for_value(lambda: [state("true"), state("false")], [2, 1])
    create("linked", "fromCategory('links').foreachStream().when({Rare: (s, e) => e.streamId})")
    wait_for_value(lambda: state("linked", "links-1"), "rare")


def hostile() -> None:
    append("bait", 0, 1)
    for name, code, expected_reason in [
        ("throws", "null.x", "at event 1@bait: TypeError"),
        ("backtracks", "try { /(a*)*b/.test('a'.repeat(99)) } finally { for (;;); }", "took longer"),
        ("loops", "for (const until = Date.now() + 6e4; Date.now() < until; ) try { emit('x', 'T', {toJSON() { throw 0 }}) } catch {}", "took longer"),
        ("hoards", "new ArrayBuffer(1e9)", "out of memory"),
        ("recurses", "(function f() { f() })()", "stack"),
        ("stalls", "Error.prepareStackTrace = (_, all) => all.at(-1).getFunction(); for (;;) Error().stack('0')", "can't call its engine"),
        ("forges", "emit('$projections-$all', 'T', {})", "is generated by the server"),
        ("buried", "emit('a-2', 'T', {})", "permanently deleted"),
    ]:
        create(name, f"fromStream('bait').when({{Added(s, e) {{ s.at = e.data.n; emit('{name}', 'T', s); if (s.at) {{ {code} }} }}}})")
        assert_faulted(name, expected_reason)
        assert [state(name)] == read(name) == [{"at": 0}], "earlier events must be applied, and the failing event must have no effect"
    client.update_projection("throws", query="fromStream('bait').when({Added(s) { s.at++ }})")
    wait_for_value(lambda: state("throws"), {"at": 1})
    create("large", "fromStream('bait').when({Added(s, e) { if (e.data.n) emit('large', 'T', {text: 'x'.repeat(6 << 20)}); return e.data }})")
    wait_for_value(lambda: state("large"), {"n": 1})
    long = "odd-" + "x" * 900
    client.append_to_stream(long, current_version=StreamState.ANY, events=[NewEvent("T", b"{}", metadata=b'{"$depth": 64}')])
    create("odd", f"fromCategory('odd').foreachStream().{COUNT}.outputState()")
    wait_for_value(lambda: state("odd", long), {"n": 1})
    create("disguises", """Object.prototype.toJSON = function () { return this.type == "Result" ? {...this, type: "$>", data: "0@in"} : this };
        fromStream("bait").when({$any: () => 1}).outputTo("disguised")""")
    assert_faulted("disguises", "modified built-in objects")
    create("syntax", "\nfromAll(]")
    assert_faulted("syntax", "line 2")
    create("echo", "fromStream('bait').when({$any(s, e) { linkTo('bait', e) }})")
    assert_faulted("echo", "reads its own output")
    assert 'quorate_projection_faulted{projection="syntax"} 1' in http("GET /metrics")[1]


def permissions() -> None:
    ann = "ann:hers"
    http("POST /users", '{"loginName": "ann", "fullName": "", "password": "hers", "groups": []}')
    client.set_stream_metadata("c-secret", metadata={"$acl": {"$r": "$admins", "$w": "$admins"}})
    append("c-secret", 1, 2)
    append("c-open", 1)
    for line, user in [
        ("POST /projections/transient", ann), ("GET /projections/any", ann), ("GET /projection/sum/state", ann),
        ("GET /projection/sum/state", OPS), ("PUT /projection/sum/query", OPS), ("POST /projection/sum/command/reset", OPS),
        ("POST /streams/$projections-$all", ADMIN), ("POST /streams/$projections-$all/metadata", ADMIN),
    ]:
        assert http(line, "{}", user)[0] == 401, (line, user)
    client.set_stream_metadata("$projections-sum-result", metadata={"$acl": {"$r": "ann"}})
    assert http("GET /projection/sum/state", user=ann) == (200, '{"n":4}')
    assert [http("POST /streams/planted", f"0@{to}", ann, "$>")[0] for to in ("c-secret", "c-open")] == [401, 201]
    assert http("POST /projections/continuous?name=each-a-1", "fromAll()", OPS)[0] == 400
    client.disable_projection("sum")
    client.delete_projection("sum")
    wait_for_value(lambda: "another user's deleted" in http("POST /projections/continuous?name=sum", "fromAll()", OPS)[1], True)
    # The results of the deleted projection kept-b are where partition b of the projection kept would write.
    create("kept-b", "fromStream('c-open').when({$any: () => 'first'}).outputState()")
    wait_for_value(lambda: read("$projections-kept-b-result"), ["first"])
    client.disable_projection("kept-b")
    client.delete_projection("kept-b")
    for name in ["kept", "free"]:
        query = "fromStreams('c-open', 'in').partitionBy(() => 'b').when({$any: (_, e) => e.eventId}).outputState()"
        wait_for_value(lambda: http(f"POST /projections/continuous?name={name}", query, OPS)[0], 201)
    assert_faulted("kept", "results of another projection")
    assert read("$projections-kept-b-result") == ["first"]
    wait_for_value(lambda: len(read("$projections-free-b-result")), 5)
    append("in", 4)
    wait_for_value(lambda: len(read("$projections-free-b-result")), 6)
    emitting = "fromStream('c-open').when({$any() { emit('c-secret', 'T', {}) }})"
    for name, query in [
        ("sees", f"fromCategory('c').{COUNT}"), ("reads", f"fromStream('c-secret').{COUNT}"), ("writes&emit=1", emitting), ("mute", emitting),
    ]:
        assert http(f"POST /projections/continuous?name={name}", query, OPS)[0] == 201
    wait_for_value(lambda: http("GET /projection/sees/state", user=OPS)[1], '{"n":1}')
    assert_faulted("reads", "may not read")
    assert_faulted("writes", "may not write")
    assert_faulted("mute", "not enabled")
    http("POST /users/ops/command/disable")
    assert_faulted("sees", "the projection's owner 'ops'")


def write(stream) -> int:
    """Appends each event exactly once, however often the request is retried. Returns the number of events."""
    count, own = 0, None
    while count == 0 or not os.path.exists(STOP):
        new = events(range(count, count + 3))
        while True:
            try:
                own = own or connect()
                own.append_to_stream(stream, current_version=count - 1 if count else StreamState.NO_STREAM, events=new, timeout=5)
                break
            except KurrentDBClientError:
                own = None
                time.sleep(0.05)
        count += len(new)
        time.sleep(0.02)
    return count


def under_kills() -> None:
    global client
    # The projection is random, so that processing an event twice would give a different result.
    create("load", """fromCategory('load').foreachStream().when({
        $init: () => ({count: 0, sum: 0}),
        Added(s, e) {
            const drawn = Math.floor(Math.random() * 1e6);
            s.count++; s.sum += drawn;
            emit('of_' + e.streamId, 'Drawn', {n: e.data.n, drawn});
        }})""")
    print("features work", flush=True)
    streams = [f"load-{number}" for number in range(3)]
    counts = list(ThreadPoolExecutor().map(write, streams))
    client = connect()
    for stream, count in zip(streams, counts):
        wait_for_value(lambda: state("load", stream).get("count"), count)
        emitted = read(f"of_{stream}")
        assert [one["n"] for one in emitted] == list(range(count)), emitted
        assert sum(one["drawn"] for one in emitted) == state("load", stream)["sum"]
    print(f"{sum(counts)} events, each emitted once", flush=True)


client = connect()
for part in [life_cycle, copies, sources_and_partitions, hostile, permissions, under_kills]:
    part()
# Exit without waiting for connections to nodes that were killed.
os._exit(0)
