"""Tests the Event Store API with kurrentdbclient: each feature, then writers and readers while nodes restart.

usage: eventstore.py HOST:PORT,HOST:PORT,... EVENTS [CA-FILE]
"""

import base64
import itertools
import json
import os
import ssl
import sys
import threading
import time
import urllib.error
import urllib.request
from collections import Counter
from uuid import uuid4
from xml.etree import ElementTree

from kurrentdbclient import CaughtUp, FellBehind, KurrentDBClient, NewEvent, NewRecord, StreamState, StreamStateCheck
from kurrentdbclient.exceptions import (
    AlreadyExistsError,
    ConsistencyChecksFailedError,
    KurrentDBClientError,
    MaximumAppendSizeExceededError,
    NotFoundError,
    StreamIsDeletedError,
    WrongCurrentVersionError,
)

NODES = sys.argv[1].split(",")
EVENTS = int(sys.argv[2])
CA = open(sys.argv[3], "rb").read() if len(sys.argv) > 3 else None
WRITERS, CONSUMERS = 4, 3
TIMEOUT_SECONDS = 60
READERS = []


def connect(number: int, user="admin:changeit") -> KurrentDBClient:
    node = NODES[number % len(NODES)]
    if CA is None:
        return KurrentDBClient(f"kdb://{node}?tls=false")
    return KurrentDBClient(f"kdb://{user}@{node}", root_certificates=CA)


def reader(number: int) -> KurrentDBClient:
    """Returns a client that is never garbage collected. Collecting a client closes its subscriptions, which
    takes seconds if their node is down.
    """
    READERS.append(connect(number))
    return READERS[-1]


def event(kind="Counted", data=b"{}", **more) -> NewEvent:
    return NewEvent(type=kind, data=data, **more)


def assert_raises(call, error) -> Exception:
    try:
        call()
    except error as raised:
        return raised
    raise AssertionError(f"{error.__name__} was expected")


def features() -> None:
    # The nodes form one cluster, so any node can serve any request.
    here, there = connect(0), connect(1)
    orders = f"order-{uuid4()}"
    first = event("Placed", b'{"a": 1}', metadata=b'{"$correlationId": "c1"}')
    here.append_to_stream(orders, current_version=StreamState.NO_STREAM, events=[first])
    there.append_to_stream(orders, current_version=0, events=[event("Paid"), event("Sent")])
    seen = here.get_stream(orders)
    assert [(one.type, one.stream_position) for one in seen] == [("Placed", 0), ("Paid", 1), ("Sent", 2)], seen
    assert seen[0].id == first.id and seen[0].metadata == first.metadata
    assert seen[0].commit_position < seen[1].commit_position < seen[2].commit_position
    assert_raises(lambda: there.append_to_stream(orders, current_version=0, events=[event()]), WrongCurrentVersionError)
    # A repeated append is idempotent.
    here.append_to_stream(orders, current_version=StreamState.NO_STREAM, events=[first])
    assert there.get_current_version(orders) == 2

    # Virtual streams derived from the events.
    for name in ["$ce-order", "$et-Placed", "$bc-c1"]:
        listed = there.get_stream(name, resolve_links=True)
        assert first.id in [one.id for one in listed], name
    assert here.get_stream("$ce-order")[0].type == "$>"

    metadata, version = here.get_stream_metadata(orders)
    here.set_stream_metadata(orders, metadata={**metadata, "$maxCount": 1}, current_version=version)
    assert [one.stream_position for one in there.get_stream(orders)] == [2]
    here.delete_stream(orders, current_version=2)
    assert_raises(lambda: there.get_stream(orders), NotFoundError)
    there.append_to_stream(orders, current_version=StreamState.ANY, events=[event()])
    assert [one.stream_position for one in here.get_stream(orders)] == [3]
    here.tombstone_stream(orders, current_version=StreamState.ANY)
    assert_raises(lambda: there.get_stream(orders), StreamIsDeletedError)

    # A subscription reports when it has caught up, then continues with live events.
    live = f"live-{uuid4()}"
    subscription = there.subscribe_to_all(from_end=True, include_caught_up=True)
    assert isinstance(next(subscription), CaughtUp)
    here.append_to_stream(live, current_version=StreamState.ANY, events=[event("Live")])
    assert next(subscription).type == "Live"
    subscription.stop()

    # A parked event can be replayed, and parked again after the subscription is reset. This also holds for an
    # event that was delivered through a link.
    links, link = f"links-{uuid4()}", NewEvent(type="$>", data=f"0@{live}".encode(), content_type="application/octet-stream")
    here.append_to_stream(links, current_version=StreamState.ANY, events=[link])
    for source in [live, links]:
        here.create_subscription_to_stream("parking", source, resolve_links=True)
        for _ in range(2):
            consumer = there.read_subscription_to_stream("parking", source)
            delivered = next(consumer)
            consumer.nack(delivered, "park")
            until = time.monotonic() + TIMEOUT_SECONDS
            while here.get_subscription_info("parking", source).parked_message_count == 0:
                assert time.monotonic() < until, "nothing is parked"
                time.sleep(0.05)
            here.replay_parked_events("parking", source)
            again = next(consumer)
            assert (again.id, again.type) == (delivered.id, "Live"), again
            consumer.ack(again)
            consumer.stop()
            here.update_subscription_to_stream("parking", source, from_end=True)
            here.update_subscription_to_stream("parking", source, from_end=False)
        here.delete_subscription("parking", source)


def checks_and_limits() -> None:
    client, at_any = connect(2), {"current_version": StreamState.ANY}
    records = [NewRecord(stream_name=name, type="T", data=b"{}") for name in ["seat", "guest", "seat"]]
    for _ in range(2):
        client.append_records(records, [StreamStateCheck("seat", StreamState.NO_STREAM)])
    checks = [StreamStateCheck("seat", 0), StreamStateCheck("guest", 0), StreamStateCheck("nobody", 3)]
    new = NewRecord(stream_name="seat", type="T", data=b"{}")
    failures = assert_raises(lambda: client.append_records(new, checks), ConsistencyChecksFailedError).failures
    assert [(one.check_index, one.stream_state_failure.actual_state) for one in failures] == [(0, 1), (2, -1)], failures

    many, large = [event() for _ in range(10_001)], [event(data=bytes(2**24 + 1)), event()]
    assert "at most 10000 events" in str(assert_raises(lambda: client.append_events("large", events=many, **at_any), KurrentDBClientError))
    assert_raises(lambda: client.append_events("large", events=large, **at_any), MaximumAppendSizeExceededError)
    # These events are written to the log in chunks. Sending them twice stores them once.
    events = [event(data=os.urandom(size)) for size in [2**24, 0, 1, 2**18, *[3000] * 300]]
    assert len({client.append_events("large", events=events, **at_any) for _ in range(2)}) == 1
    assert [one.data for one in connect(0).get_stream("large")] == [one.data for one in events]
    client.tombstone_stream("large", **at_any)
    # The names of this stream's virtual streams and metadata stream would be too long.
    client.append_to_stream("n" * 1022 + "-1", events=[event()], **at_any)
    assert_raises(lambda: client.delete_stream("n" * 1022 + "-1", **at_any), KurrentDBClientError)

    # More events than the server buffers for one client.
    with client.subscribe_to_stream("flood", include_caught_up=True, include_fell_behind=True) as subscription:
        assert isinstance(next(subscription), CaughtUp)
        flood = [event(data=bytes(200_000 if at < 9 else 1)) for at in range(1100)]
        client.append_events("flood", events=flood, **at_any)
        first, *seen, last = itertools.islice(subscription, len(flood) + 2)
        assert isinstance(first, FellBehind) and isinstance(last, CaughtUp)
    ids = [one.id for one in flood]
    assert [one.id for one in seen] == ids
    for read in [client.read_stream("flood", backwards=True), client.read_all(backwards=True, limit=len(ids))]:
        assert [one.id for one in read] == ids[::-1]
    client.create_subscription_to_stream("slow", "flood")
    with client.read_subscription_to_stream("slow", "flood") as consumer:
        assert [next(consumer).id for _ in range(12)] == ids[:12]
    assert b'quorate_persistent_subscription_events_parked{group="slow",stream="flood"} 0' in http_request("/metrics", node=2)[1]


def atom() -> None:
    """Events can also be written and read as XML."""
    one = f"<EventId>{uuid4()}</EventId><EventType>Marked</EventType><Data><Sum>7</Sum></Data>"
    body = f"<Events><Event>{one}</Event></Events>".encode()
    assert http_request("/streams/marked", body=body, kind="application/vnd.eventstore.events+xml")[0] == 201
    assert http_request("/streams/marked", body=body[:-2], kind="application/vnd.eventstore.events+xml")[0] == 400
    assert json.loads(http_request("/streams/marked/0", kind="application/json")[1]) == {"Sum": "7"}
    for kind in ["application/xml", "application/vnd.eventstore.event+xml", "application/atom+xml"]:
        assert ElementTree.fromstring(http_request("/streams/marked/0", kind=kind)[1]).findtext(".//{*}Sum") == "7", kind
    page = json.loads(http_request("/streams/$all/filtered?context=eventtype&type=prefix&data=Mark")[1])
    assert [entry["title"] for entry in page["entries"]] == ["0@marked"], page


def http_request(path, user="admin:changeit", body=None, method=None, node=0, kind=None, headers=None):
    """Sends an HTTP request that the client library does not support. Returns the status and body."""
    address = path if "://" in path else f"{'https' if CA else 'http'}://{NODES[node % len(NODES)]}{path}"
    request = urllib.request.Request(address, data=body if kind else body and json.dumps(body).encode(), method=method, headers=headers or {})
    request.add_header("Content-Type", kind or "application/json")
    request.add_header("Accept", kind or "application/vnd.eventstore.competingatom+json, application/json")
    request.add_header("Authorization", "Basic " + base64.b64encode(user.encode()).decode())
    context = ssl.create_default_context(cafile=sys.argv[3]) if CA else None
    try:
        response = urllib.request.urlopen(request, context=context)
        return response.status, response.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()


def http_status(path, user, body=None):
    return http_request(path, user, body)[0]


def http_subscriptions() -> None:
    """Tests HTTP consumers: events are received from one node and acknowledged on another."""
    group = "/subscriptions/by-http/readers"

    def take(count, node=0):
        status, page = http_request(f"{group}/{count}?embed=body", node=node)
        assert status == 200, (status, page)
        return json.loads(page)

    def link(resource, relation):
        return next(link["uri"] for link in resource["links"] if link["relation"] == relation).split("/subscriptions")[1]

    def send(resource, relation, more="", node=1):
        assert http_request("/subscriptions" + link(resource, relation) + more, method="POST", node=node)[0] == 202

    assert http_request(group, body={"startFrom": 0, "MaxRetryCount": 3}, method="PUT")[0] == 201
    assert http_request(group, body={"startFrom": 0}, method="PUT")[0] == 409
    assert http_request(group, body={"bufferSize": 10, "readBatchSize": 10}, method="POST")[0] == 400
    assert http_request(group, body={"startFrom": 0}, method="POST")[0] == 200
    assert take(5)["entries"] == []
    connect(0).append_to_stream("by-http", events=[event(data=b"%d" % one) for one in range(3)], current_version=StreamState.ANY)
    first = take(2)
    assert [entry["data"] for entry in first["entries"]] == ["1", "0"], first
    send(first, "ackAll")
    last = take(5, node=2)["entries"]
    assert [entry["data"] for entry in last] == ["2"], last
    send(last[0], "nack", "?action=park")
    status, page = http_request("/subscriptions/viewparkedmessages/by-http/readers/0/forward/9?embed=body")
    assert status == 200 and [entry["data"] for entry in json.loads(page)["entries"]] == ["2"], page
    assert take(5)["entries"] == []
    assert http_request(f"{group}/replayParked", method="POST")[0] == 200
    again = take(1, node=1)
    assert [entry["data"] for entry in again["entries"]] == ["2"], again
    send(again, "nackAll", "&action=park", node=0)
    assert json.loads(http_request(f"{group}/info")[1])["parkedMessageCount"] == 1
    assert http_request(f"{group}/truncateParked", method="POST")[0] == 200
    assert json.loads(http_request(f"{group}/info")[1])["parkedMessageCount"] == 0
    assert json.loads(http_request(f"{group}/info")[1])["totalInFlightMessages"] == 0
    assert http_request(group, method="DELETE")[0] == 200
    assert http_request(group)[0] == 404


def users() -> None:
    """An authenticated user can do only what the user's groups and the stream ACLs allow."""
    ann = {"loginName": "ann", "fullName": "Ann", "password": "hers", "groups": ["readers"]}
    assert http_request("/users", body=ann, headers={"Origin": "https://elsewhere.example"})[0] == 403
    assert http_status("/users", "admin:changeit", ann) == 201
    own = connect(1, "ann:hers")
    stream = f"shared-{uuid4()}"
    own.append_to_stream(stream, current_version=StreamState.NO_STREAM, events=[event()])
    assert_raises(lambda: own.get_stream("$users"), KurrentDBClientError)
    assert_raises(lambda: next(own.read_all()), KurrentDBClientError)
    assert_raises(lambda: connect(2, "ann:wrong").get_stream(stream), KurrentDBClientError)
    acl = {"$acl": {"$r": ["readers"], "$w": "$admins"}}
    connect(2).set_stream_metadata(stream, metadata=acl, current_version=StreamState.ANY)
    assert len(own.get_stream(stream)) == 1
    assert_raises(
        lambda: own.append_to_stream(stream, current_version=StreamState.ANY, events=[event()]),
        KurrentDBClientError,
    )
    assert http_status("/users/ann/command/disable", "admin:changeit", {}) == 200
    assert_raises(lambda: own.get_stream(stream), KurrentDBClientError)
    print("users work", flush=True)


def with_failover(call, number=0):
    """Tries the nodes in turn until one responds. Definite rejections are not retried."""
    until = time.monotonic() + TIMEOUT_SECONDS
    for attempt in itertools.count(number):
        try:
            return call(connect(attempt))
        except (AlreadyExistsError, NotFoundError, WrongCurrentVersionError):
            raise
        except KurrentDBClientError:
            if time.monotonic() > until:
                raise
            time.sleep(0.05)


def write(number: int) -> None:
    """Appends each event exactly once and in order, however often the request is retried."""
    stream = f"w-{number}"
    client = connect(number)
    for at in range(EVENTS):
        new = event(data=b"%d" % at)
        expected = StreamState.NO_STREAM if at == 0 else at - 1
        send = lambda to: to.append_to_stream(stream, current_version=expected, events=[new], timeout=5)
        try:
            send(client)
        except KurrentDBClientError as error:
            assert not isinstance(error, WrongCurrentVersionError), f"{stream} {at}: {error}"

            def move(to):
                send(to)
                return to

            client = with_failover(move, number)
        time.sleep(0.01)


def follow() -> None:
    """Checks that a subscription resumed across nodes sees each event once, in order."""
    last, seen, attempt = None, Counter(), 0
    while sum(seen.values()) < WRITERS * EVENTS:
        attempt += 1
        try:
            options = {} if last is None else {"commit_position": last}
            subscription = reader(attempt).subscribe_to_all(
                filter_include=[r"w-\d+"], filter_by_stream_name=True, timeout=TIMEOUT_SECONDS, **options
            )
            for one in subscription:
                assert one.stream_position == seen[one.stream_name], f"{one.stream_name}: {one.stream_position}"
                seen[one.stream_name] += 1
                last = one.commit_position
                if sum(seen.values()) == WRITERS * EVENTS:
                    subscription.stop()
                    return
        except KurrentDBClientError:
            time.sleep(0.05)


DONE, LOCK = Counter(), threading.Lock()


def consume(number: int) -> None:
    """Consumes a share of the events. Events that were in flight on a failed node are redelivered."""
    attempt = number
    while len(DONE) < WRITERS * EVENTS:
        try:
            consumer = reader(attempt).read_subscription_to_stream(
                "workers", "$ce-w", event_buffer_size=20, max_ack_delay=0.02, timeout=5
            )
            READERS.append(consumer)
            for one in consumer:
                with LOCK:
                    DONE[(one.stream_name, one.stream_position)] += 1
                consumer.ack(one)
        except KurrentDBClientError:
            attempt += 1
            time.sleep(0.05)


def under_kills() -> None:
    with_failover(
        lambda client: client.create_subscription_to_stream(
            "workers", "$ce-w", resolve_links=True, consumer_strategy="RoundRobin"
        )
    )
    jobs = [threading.Thread(target=write, args=[number]) for number in range(WRITERS)]
    jobs += [threading.Thread(target=follow)]
    jobs += [threading.Thread(target=consume, args=[number]) for number in range(CONSUMERS)]
    failed = []
    threading.excepthook = lambda failure: failed.append(failure.exc_value)
    for job in jobs:
        job.start()
    for job in jobs:
        job.join()
    assert not failed, failed
    again = sum(DONE.values()) - len(DONE)
    # Each kill redelivers that node's in-flight events, and those whose acknowledgement was not replicated.
    assert again <= len(DONE) / 4, f"{again} of {len(DONE)} events were redelivered"
    for number in range(WRITERS):
        positions = [one.stream_position for one in with_failover(lambda client: client.get_stream(f"w-{number}"))]
        assert positions == list(range(EVENTS)), positions
    print(f"{len(DONE)} events, {again} of them redelivered", flush=True)


features()
http_subscriptions()
if CA is None:
    checks_and_limits()
    atom()
else:
    users()
# From here on nodes may be killed.
print("features work", flush=True)
if EVENTS:
    under_kills()
# Exit without waiting for connections to nodes that were killed.
os._exit(0)
