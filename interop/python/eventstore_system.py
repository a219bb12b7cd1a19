"""Tests what KurrentDB's system projections, indexes, system streams and statistics give to clients and tools.

usage: eventstore_system.py HOST:PORT,HOST:PORT,HOST:PORT

After it has printed "features work", all nodes but the first must be killed.
"""

import json
import os
import sys
import time
import urllib.error
import urllib.request

from kurrentdbclient import KurrentDBClient, NewEvent, NewRecord, StreamState, StreamStateCheck
from kurrentdbclient.exceptions import ConsistencyChecksFailedError, KurrentDBClientError, NotFoundError

NODES = sys.argv[1].split(",")
CLIENTS = [KurrentDBClient(f"kdb://{node}?tls=false") for node in NODES]
client = CLIENTS[0]
ANY = {"current_version": StreamState.ANY}
TOMBSTONE = 2**63 - 1


def http(line, body="", node=0, **headers):
    """Sends a request, and returns the status and the body, which is parsed if it is JSON."""
    method, path = line.split()
    headers = {"Content-Type": "application/json", "Accept": "application/vnd.eventstore.atom+json", **{name.replace("_", "-"): value for name, value in headers.items()}}
    try:
        response = urllib.request.urlopen(urllib.request.Request(f"http://{NODES[node]}{path}", body.encode() or None, headers, method=method))
    except urllib.error.HTTPError as error:
        response = error
    text = response.read().decode()
    return response.status, json.loads(text) if text.startswith(("{", "[")) else text


def wait_for_value(get_value, expected) -> None:
    until = time.monotonic() + 60
    while (seen := get_value()) != expected:
        assert time.monotonic() < until, f"{seen} is not {expected}"
        time.sleep(0.05)


def error_of(call) -> Exception:
    try:
        call()
    except KurrentDBClientError as error:
        return error
    raise AssertionError("an error was expected")


def append(stream, kind="T", data=b"{}", count=1, node=0, **more) -> int:
    return CLIENTS[node].append_to_stream(stream, events=[NewEvent(kind, data, **more) for _ in range(count)], **ANY)


def link(stream, target) -> None:
    append(stream, "$>", target.encode(), content_type="application/octet-stream")


def entries(stream, **options):
    try:
        return [one.data.decode() for one in client.get_stream(stream, **options)]
    except NotFoundError:
        return []


def last(stream):
    (event,) = client.get_stream(stream, backwards=True, limit=1)
    return event


def virtual_streams() -> None:
    append("ticket-1", "Opened", metadata=b'{"$correlationId": 7}')
    link("team-red", "0@ticket-1")
    assert entries("$ce-team") == entries("$bc-7") == ["0@ticket-1"]
    (resolved,) = client.get_stream("$ce-team", resolve_links=True)
    assert (resolved.type, resolved.stream_name, json.loads(resolved.link.metadata)["$o"]) == ("Opened", "ticket-1", "team-red")
    assert [(one.type, one.data) for one in client.get_stream("$category-team", resolve_links=True)] == [("$@", b"team-red")]

    for stream in ["member-1", "member-2"]:
        append(stream, count=3)
    client.set_stream_metadata("member-1", metadata={"$maxCount": 5})
    client.delete_stream("member-1", **ANY)
    client.tombstone_stream("member-2", **ANY)
    assert client.get_stream_metadata("member-1")[0] == {"$tb": TOMBSTONE}
    listed = [f"{revision}@member-{number}" for number in (1, 2) for revision in range(3)] + ["1@$$member-1", f"{TOMBSTONE}@member-2"]
    assert entries("$ce-member") == listed
    assert entries("$et-$deleted") == ["1@member-1", f"{TOMBSTONE}@member-2"]
    assert json.loads(last("$ce-member").metadata)["$deleted"] == -1
    assert "0@$$member-1" in entries("$streams")

    # A persistent subscription receives every entry, including the links that do not resolve.
    assert http("PUT /subscriptions/$ce-member/forget", '{"resolveLinktos": true}')[0] == 201
    delivered = http("GET /subscriptions/$ce-member/forget/20?embed=rich")[1]["entries"]
    assert sorted(entry["positionEventNumber"] for entry in delivered) == list(range(8)), delivered

    # Paging by count gives each entry once, also when the events are gone.
    assert http("POST /admin/scavenge")[0] == 200
    wait_for_value(lambda: [one.type for one in client.read_all(filter_include=["member-1"], filter_by_stream_name=True)], [])
    assert [entry for start in range(0, 8, 3) for entry in entries("$ce-member", stream_position=start, limit=3)] == listed

    client.set_stream_metadata("only-metadata", metadata={"$maxCount": 5})
    client.delete_stream("only-metadata", current_version=StreamState.NO_STREAM)
    assert http("POST /streams/lenient", "no json", ES_EventType="T")[0] == 201


def settings() -> None:
    append("cart-item-1")
    assert http("POST /projection/$by_category/command/reset")[0] == 200
    assert http("PUT /projection/$by_category/query", "middle\n-")[0] == 400
    assert http("PUT /projection/$by_category/query?emit=yes", "last\r\n-")[0] == 200
    client.update_projection("$stream_by_category", query="first\n_")
    client.update_projection("$by_correlation_id", query='{"correlationIdProperty": "trace"}')
    for node in range(3):
        append("cart-item-2", node=node, metadata=b'{"trace": "t", "$correlationId": "c"}')
    append("shelf_1")
    assert entries("$ce-cart") == ["0@cart-item-1"] and entries("$bc-c") == []
    assert entries("$ce-cart-item") == entries("$bc-t") == [f"{revision}@cart-item-2" for revision in range(3)]
    assert entries("$category-shelf") == ["shelf_1"]
    assert http("GET /projection/$by_category/query", node=1)[1] == json.loads(last("$projections-$by_category").data)["query"] == "last\r\n-"
    assert "cannot be reset" in http("POST /projection/$by_category/command/reset")[1]


def indexes() -> None:
    # With the last dash as the separator, only cart-1 is in $ce-cart. The index has all of these.
    for stream in ["cart-1", "cart", "cart-item-3", "cart-1"]:
        append(stream, "Indexed", count=70)
    append("cart-1", "$own")
    link("cart-1", "0@ticket-1")
    scanned = [one.commit_position for one in client.read_all(filter_exclude=[r"\$.*"]) if one.stream_name.split("-")[0] == "cart"]
    positions = lambda events: [one.commit_position for one in events]
    assert len(scanned) == 284 and positions(client.read_index("ce-cart")) == scanned
    assert positions(client.read_index("et-Indexed")) == scanned[4:]
    assert positions(client.read_index("ce-cart", commit_position=scanned[100], limit=150)) == scanned[100:250]
    assert set(scanned) < set(positions(client.read_index("all")))
    backwards = {"backwards": True, "filter_include": ["$idx-ce-cart"], "filter_by_stream_name": True, "filter_by_prefix": True}
    assert positions(client.read_all(**backwards)) == scanned[::-1]
    assert positions(client.read_all(commit_position=scanned[200], **backwards)) == scanned[200::-1]
    with client.subscribe_to_index("ce-cart", commit_position=scanned[-2], timeout=60) as subscription:
        assert next(subscription).commit_position == scanned[-1]
        append("other-1")
        assert append("cart") == next(subscription).commit_position
    broken = append("broken-1", "Broken", b"{")
    assert entries("$ce-broken") == entries("$et-Broken") == []
    assert positions(client.read_index("ce-broken")) == positions(client.read_index("et-Broken")) == [broken]
    assert isinstance(error_of(lambda: list(client.read_index("user-own"))), NotFoundError)
    assert "is an index" in str(error_of(lambda: client.get_stream("$idx-ce-cart")))
    feed = http("GET /streams/$all/filtered?context=streamid&type=regex&data=%5Ecart-item-(?![23])")[1]
    assert [entry["title"] for entry in feed["entries"]] == ["0@cart-item-1"], feed


def consistency_checks() -> None:
    def violations(written, *checks):
        try:
            client.append_records(NewRecord(stream_name=written, type="T", data=b"{}"), [StreamStateCheck(*check) for check in checks])
            return []
        except ConsistencyChecksFailedError as error:
            return [(one.check_index, one.stream_state_failure.expected_state, one.stream_state_failure.actual_state) for one in error.failures]

    deleted, tombstoned = "member-1", "member-2"
    assert violations("checked", (deleted, StreamState.NO_STREAM), (tombstoned, StreamState.NO_STREAM)) == []
    assert violations("checked", (deleted, 2)) == []
    assert violations("checked", (deleted, 1), (tombstoned, 2)) == [(0, 1, 2), (1, 2, -6)]
    assert violations("checked", (deleted, StreamState.EXISTS), (tombstoned, StreamState.EXISTS)) == [(0, -4, -5), (1, -4, -6)]
    assert violations(tombstoned, (tombstoned, StreamState.NO_STREAM)) == [(0, -1, -6)]
    assert violations(tombstoned, ("checked", 1)) == [(1, -2, -6)]


def projections() -> None:
    def result(name, query, expected):
        assert http(f"POST /projections/continuous?name={name}&emit=true", query)[0] == 201
        wait_for_value(lambda: http(f"GET /projection/{name}/state")[1], expected)

    for data in [b'{"n": 1}', b'{"n":', b"", b'{"n": 2}']:
        append("meter-1", "Read", data)
    client.set_stream_metadata("meter-1", metadata={"own": 1})
    result("tolerant", "fromStream('meter-1').when({version: 2, Old: undefined, $init: () => ({}), Read(s, e) { s.sum = BigInt(s.sum ?? 0) + BigInt(e.data.n) }})", {"sum": "3"})
    collect = "when({$init: () => [], $any(all, e) { if (%s) all.push(%s) }})"
    result("twice", "fromStreams('$ce-meter', '$et-Read')." + collect % ("true", "e.data.n"), [1, 1, 2, 2])
    result("names", "fromStream('$category-shelf')." + collect % ("true", "e.eventType + e.bodyRaw"), ["$@shelf_1"])
    result("origins", "fromCategory('meter')." + collect % ("true", "e.linkMetadata.$o"), ["meter-1"] * 2)
    result("everything", "fromAll()." + collect % ("e.streamId.endsWith('meter-1')", "e.eventType"), ["Read", "Read", "$metadata"])
    # One batch ends between the two deliveries of an event.
    append("pair-1", "Paired", count=3)
    slow = "const until = Date.now() + 110; while (Date.now() < until); return {n: s.n + 1}"
    result("pairs", "fromStreams('pair-1', '$ce-pair', '$et-Paired').when({$init: () => ({n: 0}), Paired(s) { %s }})" % slow, {"n": 9})

    client.disable_projection("pairs")
    client.delete_projection("pairs")
    wait_for_value(lambda: [(one.type, one.data) for one in client.get_stream("$projections-$all")][-2:], [("$ProjectionCreated", b"pairs"), ("$ProjectionDeleted", b"pairs")])
    assert "Old: undefined" in json.loads(last("$projections-tolerant").data)["query"]
    checkpoint = last("$projections-tolerant-checkpoint")
    assert (json.loads(checkpoint.data), json.loads(checkpoint.metadata)["$s"]) == ([{"sum": "3"}], {"meter-1": 3})


def statistics() -> None:
    def lag():
        (summary,) = [one for one in http("GET /subscriptions", node=1)[1] if one["groupName"] == "workers"]
        return summary["lastKnownEventNumber"] - summary["lastProcessedEventNumber"]

    parked = "$persistentsubscription-jobs::workers-parked"
    client.create_subscription_to_stream("workers", "jobs", extra_statistics=True)
    assert lag() == 0
    append("jobs", count=50)
    assert lag() == 50
    with client.read_subscription_to_stream("workers", "jobs", max_ack_delay=0.01) as consumer:
        consumer.nack(next(consumer), "park")
        for _ in range(49):
            consumer.ack(next(consumer))
        wait_for_value(lag, 0)
        assert len(entries(parked)) == 1
        assert 'kurrentdb_persistent_sub_parked_messages{event_stream_id="jobs",group_name="workers"} 1' in http("GET /metrics")[1]
        measured = [one["key"] for node in range(3) for one in http("GET /subscriptions/jobs/workers/info", node=node)[1]["connections"][0]["extraStatistics"]]
        assert {"Mean", "Quintile 3", "Highest"} < set(measured), measured
        client.replay_parked_events("workers", "jobs")
        consumer.ack(next(consumer))
        wait_for_value(lambda: entries(parked), [])
    assert last("$persistentsubscription-jobs::workers-checkpoint").data == b'"49"'
    assert [one["group"] for one in json.loads(last("$persistentSubscriptionConfig").data)["entries"]] == ["forget", "workers"]
    page = http("GET /subscriptions?offset=1&count=1")[1]
    assert (page["total"], [one["groupName"] for one in page["subscriptions"]]) == (2, ["workers"])

    stats = http("GET /stats", node=1)[1]
    (drive,) = stats["sys"]["drive"].values()
    assert 0 < drive["availableBytes"] <= drive["totalBytes"] and 0 < stats["sys"]["freeMem"] <= stats["sys"]["totalMem"]
    assert stats["proc"]["cpu"] > 0 and stats["es"]["queue"]["Apply"]["totalItemsProcessed"] > 0
    assert "sys-loadavg-1m" in json.loads(last(f"$stats-{NODES[0]}").data) and http("GET /stats/tcp") == (200, [])
    position = append("last")
    wait_for_value(lambda: [member["lastCommitPosition"] >= position for member in http("GET /gossip")[1]["members"]], [True] * 3)
    replicas = lambda: [one for node in range(3) for one in http("GET /stats/replication", node=node)[1]]
    wait_for_value(lambda: [min(one["totalBytesSent"], one["totalBytesReceived"]) > 0 for one in replicas()], [True] * 2)
    assert len(json.loads(last("$mem-gossip").data)["Members"]) == 3
    assert http("GET /streams/$mem-node-state/head", Accept="application/json")[1]["State"] in ("Leader", "Follower")


def without_a_quorum() -> None:
    # Unlike the others, this client does not require the leader.
    local = KurrentDBClient(f"kdb://{NODES[0]}?tls=false&nodePreference=random")
    assert len(local.get_stream("jobs")) == 50
    print("features work", flush=True)
    wait_for_value(lambda: http("GET /info")[1]["state"], "unknown")
    assert len(local.get_stream("jobs")) == 50
    assert [http(f"GET {path}")[0] for path in ["/streams/jobs/0", "/subscriptions", "/projections/any"]] == [200] * 3
    assert http("GET /streams/jobs/0", ES_RequireLeader="true")[0] == 503


for part in [virtual_streams, settings, indexes, consistency_checks, projections, statistics, without_a_quorum]:
    part()
# Exit without waiting for connections to nodes that were killed.
os._exit(0)
