"""Drives nodes for Event Store's clients through kurrentdbclient: each feature, then writers and readers while nodes come and go.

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
PATIENCE = 60
READERS = []


def connect(number: int, user="admin:changeit") -> KurrentDBClient:
    node = NODES[number % len(NODES)]
    if CA is None:
        return KurrentDBClient(f"kdb://{node}?tls=false")
    return KurrentDBClient(f"kdb://{user}@{node}", root_certificates=CA)


def reader(number: int) -> KurrentDBClient:
    """Held on to: a client that nobody has any more ends its subscriptions, which takes seconds where their node is gone."""
    READERS.append(connect(number))
    return READERS[-1]


def event(kind="Counted", data=b"{}", **more) -> NewEvent:
    return NewEvent(type=kind, data=data, **more)


def refused(call, error) -> Exception:
    try:
        call()
    except error as raised:
        return raised
    raise AssertionError(f"{error.__name__} was expected")


def features() -> None:
    # Whichever node is asked: they are one cluster.
    here, there = connect(0), connect(1)
    orders = f"order-{uuid4()}"
    first = event("Placed", b'{"a": 1}', metadata=b'{"$correlationId": "c1"}')
    here.append_to_stream(orders, current_version=StreamState.NO_STREAM, events=[first])
    there.append_to_stream(orders, current_version=0, events=[event("Paid"), event("Sent")])
    seen = here.get_stream(orders)
    assert [(one.type, one.stream_position) for one in seen] == [("Placed", 0), ("Paid", 1), ("Sent", 2)], seen
    assert seen[0].id == first.id and seen[0].metadata == first.metadata
    assert seen[0].commit_position < seen[1].commit_position < seen[2].commit_position
    refused(lambda: there.append_to_stream(orders, current_version=0, events=[event()]), WrongCurrentVersionError)
    # Said again, it is done once.
    here.append_to_stream(orders, current_version=StreamState.NO_STREAM, events=[first])
    assert there.get_current_version(orders) == 2

    # Lists that follow from the events.
    for name in ["$ce-order", "$et-Placed", "$bc-c1"]:
        listed = there.get_stream(name, resolve_links=True)
        assert first.id in [one.id for one in listed], name
    assert here.get_stream("$ce-order")[0].type == "$>"

    metadata, version = here.get_stream_metadata(orders)
    here.set_stream_metadata(orders, metadata={**metadata, "$maxCount": 1}, current_version=version)
    assert [one.stream_position for one in there.get_stream(orders)] == [2]
    here.delete_stream(orders, current_version=2)
    refused(lambda: there.get_stream(orders), NotFoundError)
    there.append_to_stream(orders, current_version=StreamState.ANY, events=[event()])
    assert [one.stream_position for one in here.get_stream(orders)] == [3]
    here.tombstone_stream(orders, current_version=StreamState.ANY)
    refused(lambda: there.get_stream(orders), StreamIsDeletedError)

    # A subscription says when it has seen everything, and goes on.
    live = f"live-{uuid4()}"
    subscription = there.subscribe_to_all(from_end=True, include_caught_up=True)
    assert isinstance(next(subscription), CaughtUp)
    here.append_to_stream(live, current_version=StreamState.ANY, events=[event("Live")])
    assert next(subscription).type == "Live"
    subscription.stop()

    # What a consumer parks can be given again, and parked again once the group starts over; also what it had by a link.
    links, link = f"links-{uuid4()}", NewEvent(type="$>", data=f"0@{live}".encode(), content_type="application/octet-stream")
    here.append_to_stream(links, current_version=StreamState.ANY, events=[link])
    for source in [live, links]:
        here.create_subscription_to_stream("parking", source, resolve_links=True)
        for _ in range(2):
            consumer = there.read_subscription_to_stream("parking", source)
            given = next(consumer)
            consumer.nack(given, "park")
            until = time.monotonic() + PATIENCE
            while here.get_subscription_info("parking", source).parked_message_count == 0:
                assert time.monotonic() < until, "nothing is parked"
                time.sleep(0.05)
            here.replay_parked_events("parking", source)
            again = next(consumer)
            assert (again.id, again.type) == (given.id, "Live"), again
            consumer.ack(again)
            consumer.stop()
            here.update_subscription_to_stream("parking", source, from_end=True)
            here.update_subscription_to_stream("parking", source, from_end=False)
        here.delete_subscription("parking", source)


def checks_and_bounds() -> None:
    client, at_any = connect(2), {"current_version": StreamState.ANY}
    records = [NewRecord(stream_name=name, type="T", data=b"{}") for name in ["seat", "guest", "seat"]]
    for _ in range(2):
        client.append_records(records, [StreamStateCheck("seat", StreamState.NO_STREAM)])
    checks = [StreamStateCheck("seat", 0), StreamStateCheck("guest", 0), StreamStateCheck("nobody", 3)]
    new = NewRecord(stream_name="seat", type="T", data=b"{}")
    failures = refused(lambda: client.append_records(new, checks), ConsistencyChecksFailedError).failures
    assert [(one.check_index, one.stream_state_failure.actual_state) for one in failures] == [(0, 1), (2, -1)], failures

    for events in [[event() for _ in range(10_001)], [event(data=bytes(2**24 + 1)), event()]]:
        refused(lambda: client.append_events("large", events=events, **at_any), MaximumAppendSizeExceededError)
    # These go into the log in pieces. Sent twice, they are there once.
    events = [event(data=os.urandom(size)) for size in [2**24, 0, 1, 2**18, *[3000] * 300]]
    assert len({client.append_events("large", events=events, **at_any) for _ in range(2)}) == 1
    assert [one.data for one in connect(0).get_stream("large")] == [one.data for one in events]
    client.tombstone_stream("large", **at_any)
    # The names of its lists, and of its metadata, would be too long.
    client.append_to_stream("n" * 1022 + "-1", events=[event()], **at_any)
    refused(lambda: client.delete_stream("n" * 1022 + "-1", **at_any), KurrentDBClientError)

    # More than is sent ahead to a client at once.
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
    assert b'quorate_group_events_parked{group="slow",stream="flood"} 0' in asked("/metrics", node=2)[1]


def atom() -> None:
    """Events come and go in XML, too."""
    one = f"<EventId>{uuid4()}</EventId><EventType>Marked</EventType><Data><Sum>7</Sum></Data>"
    body = f"<Events><Event>{one}</Event></Events>".encode()
    assert asked("/streams/marked", body=body, kind="application/vnd.eventstore.events+xml")[0] == 201
    assert asked("/streams/marked", body=body[:-2], kind="application/vnd.eventstore.events+xml")[0] == 400
    assert json.loads(asked("/streams/marked/0", kind="application/json")[1]) == {"Sum": "7"}
    for kind in ["application/xml", "application/vnd.eventstore.event+xml", "application/atom+xml"]:
        assert ElementTree.fromstring(asked("/streams/marked/0", kind=kind)[1]).findtext(".//{*}Sum") == "7", kind
    page = json.loads(asked("/streams/$all/filtered?context=eventtype&type=prefix&data=Mark")[1])
    assert [entry["title"] for entry in page["entries"]] == ["0@marked"], page


def asked(path, user="admin:changeit", body=None, method=None, node=0, kind=None, headers=None):
    """The status and the answer of a request that the client's library has no call for."""
    address = path if "://" in path else f"{'https' if CA else 'http'}://{NODES[node % len(NODES)]}{path}"
    request = urllib.request.Request(address, data=body if kind else body and json.dumps(body).encode(), method=method, headers=headers or {})
    request.add_header("Content-Type", kind or "application/json")
    request.add_header("Accept", kind or "application/vnd.eventstore.competingatom+json, application/json")
    request.add_header("Authorization", "Basic " + base64.b64encode(user.encode()).decode())
    context = ssl.create_default_context(cafile=sys.argv[3]) if CA else None
    try:
        answer = urllib.request.urlopen(request, context=context)
        return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()


def by_http(path, user, body=None):
    return asked(path, user, body)[0]


def groups_by_http() -> None:
    """Consumers that speak nothing but HTTP: events are taken at one node, and settled at another."""
    group = "/subscriptions/by-http/readers"

    def take(count, node=0):
        status, page = asked(f"{group}/{count}?embed=body", node=node)
        assert status == 200, (status, page)
        return json.loads(page)

    def link(of, relation):
        return next(link["uri"] for link in of["links"] if link["relation"] == relation).split("/subscriptions")[1]

    def say(of, relation, more="", node=1):
        assert asked("/subscriptions" + link(of, relation) + more, method="POST", node=node)[0] == 202

    assert asked(group, body={"startFrom": 0, "MaxRetryCount": 3}, method="PUT")[0] == 201
    assert asked(group, body={"startFrom": 0}, method="PUT")[0] == 409
    assert asked(group, body={"bufferSize": 10, "readBatchSize": 10}, method="POST")[0] == 400
    assert asked(group, body={"startFrom": 0}, method="POST")[0] == 200
    assert take(5)["entries"] == []
    connect(0).append_to_stream("by-http", events=[event(data=b"%d" % one) for one in range(3)], current_version=StreamState.ANY)
    first = take(2)
    assert [entry["data"] for entry in first["entries"]] == ["1", "0"], first
    say(first, "ackAll")
    last = take(5, node=2)["entries"]
    assert [entry["data"] for entry in last] == ["2"], last
    say(last[0], "nack", "?action=park")
    status, page = asked("/subscriptions/viewparkedmessages/by-http/readers/0/forward/9?embed=body")
    assert status == 200 and [entry["data"] for entry in json.loads(page)["entries"]] == ["2"], page
    assert take(5)["entries"] == []
    assert asked(f"{group}/replayParked", method="POST")[0] == 200
    again = take(1, node=1)
    assert [entry["data"] for entry in again["entries"]] == ["2"], again
    say(again, "nackAll", "&action=park", node=0)
    assert json.loads(asked(f"{group}/info")[1])["parkedMessageCount"] == 1
    assert asked(f"{group}/truncateParked", method="POST")[0] == 200
    assert json.loads(asked(f"{group}/info")[1])["parkedMessageCount"] == 0
    assert json.loads(asked(f"{group}/info")[1])["totalInFlightMessages"] == 0
    assert asked(group, method="DELETE")[0] == 200
    assert asked(group)[0] == 404


def users() -> None:
    """Who has a name and a password does what its groups and the streams' lists allow."""
    ann = {"loginName": "ann", "fullName": "Ann", "password": "hers", "groups": ["readers"]}
    assert asked("/users", body=ann, headers={"Origin": "https://elsewhere.example"})[0] == 403
    assert by_http("/users", "admin:changeit", ann) == 201
    own = connect(1, "ann:hers")
    stream = f"shared-{uuid4()}"
    own.append_to_stream(stream, current_version=StreamState.NO_STREAM, events=[event()])
    refused(lambda: own.get_stream("$users"), KurrentDBClientError)
    refused(lambda: next(own.read_all()), KurrentDBClientError)
    refused(lambda: connect(2, "ann:wrong").get_stream(stream), KurrentDBClientError)
    acl = {"$acl": {"$r": ["readers"], "$w": "$admins"}}
    connect(2).set_stream_metadata(stream, metadata=acl, current_version=StreamState.ANY)
    assert len(own.get_stream(stream)) == 1
    refused(
        lambda: own.append_to_stream(stream, current_version=StreamState.ANY, events=[event()]),
        KurrentDBClientError,
    )
    assert by_http("/users/ann/command/disable", "admin:changeit", {}) == 200
    refused(lambda: own.get_stream(stream), KurrentDBClientError)
    print("users work", flush=True)


def lasting(call, number=0):
    """Asks one node after the other until one answers. What a node refuses is an answer."""
    until = time.monotonic() + PATIENCE
    for turn in itertools.count(number):
        try:
            return call(connect(turn))
        except (AlreadyExistsError, NotFoundError, WrongCurrentVersionError):
            raise
        except KurrentDBClientError:
            if time.monotonic() > until:
                raise
            time.sleep(0.05)


def write(number: int) -> None:
    """Each event once and in its place, however often it has to be said."""
    stream = f"w-{number}"
    client = connect(number)
    for at in range(EVENTS):
        new = event(data=b"%d" % at)
        expected = StreamState.NO_STREAM if at == 0 else at - 1
        say = lambda to: to.append_to_stream(stream, current_version=expected, events=[new], timeout=5)
        try:
            say(client)
        except KurrentDBClientError as error:
            assert not isinstance(error, WrongCurrentVersionError), f"{stream} {at}: {error}"

            def move(to):
                say(to)
                return to

            client = lasting(move, number)
        time.sleep(0.01)


def follow() -> None:
    """One subscription after the other sees each event once, in order."""
    last, seen, turn = None, Counter(), 0
    while sum(seen.values()) < WRITERS * EVENTS:
        turn += 1
        try:
            options = {} if last is None else {"commit_position": last}
            subscription = reader(turn).subscribe_to_all(
                filter_include=[r"w-\d+"], filter_by_stream_name=True, timeout=PATIENCE, **options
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
    """A part of the events each; what a node had in hand when it died comes again."""
    turn = number
    while len(DONE) < WRITERS * EVENTS:
        try:
            consumer = reader(turn).read_subscription_to_stream(
                "workers", "$ce-w", event_buffer_size=20, max_ack_delay=0.02, timeout=5
            )
            READERS.append(consumer)
            for one in consumer:
                with LOCK:
                    DONE[(one.stream_name, one.stream_position)] += 1
                consumer.ack(one)
        except KurrentDBClientError:
            turn += 1
            time.sleep(0.05)


def under_kills() -> None:
    lasting(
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
    # At each kill, what one node's consumers held, and what was settled while nobody could be told.
    assert again <= len(DONE) / 4, f"{again} of {len(DONE)} events were given again"
    for number in range(WRITERS):
        positions = [one.stream_position for one in lasting(lambda client: client.get_stream(f"w-{number}"))]
        assert positions == list(range(EVENTS)), positions
    print(f"{len(DONE)} events, {again} of them given again", flush=True)


features()
groups_by_http()
if CA is None:
    checks_and_bounds()
    atom()
else:
    users()
# From here on nodes may be killed.
print("features work", flush=True)
if EVENTS:
    under_kills()
# Without waiting for what was connected to nodes that are gone.
os._exit(0)
