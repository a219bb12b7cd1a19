"""Creates streams of every kind and prints what clients see, for comparison after a migration or restore.

usage: eventstore_moving.py URL fill|more|show|go_on
"""

import base64
import faulthandler
import hashlib
import os
import ssl
import sys
import time
from urllib.parse import parse_qs, urlsplit
from urllib.request import Request, urlopen

from kurrentdbclient import KurrentDBClient, NewEvent, StreamState
from kurrentdbclient.exceptions import NotFoundError, StreamIsDeletedError

CLIENT = KurrentDBClient(sys.argv[1])
ANY = StreamState.ANY
SHORT = ["cut", "deleted", "revived", "ended", "counted"]


def append(stream, count, expected=ANY, **more):
    events = [NewEvent(**{"type": "Noted", "data": b"%d" % at, "metadata": b"{}", **more}) for at in range(count)]
    CLIENT.append_to_stream(stream, current_version=expected, events=events)


def wait_until(holds):
    until = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < until
        time.sleep(0.1)


def http(path, body=None):
    url = urlsplit(sys.argv[1])
    [ca_file] = parse_qs(url.query).get("tlsCaFile", [None])
    headers = {"Authorization": "Basic " + base64.b64encode(f"{url.username}:{url.password}".encode()).decode()}
    address = f"{'https' if ca_file else 'http'}://{url.hostname}:{url.port}{path}"
    return urlopen(Request(address, body, headers), context=ssl.create_default_context(cafile=ca_file)).read().decode()


def fill():
    for stream in SHORT:
        append(stream, 9)
    CLIENT.set_stream_metadata("cut", metadata={"$tb": 5, "own": 1})
    CLIENT.set_stream_metadata("counted", metadata={"$maxCount": 3})
    CLIENT.delete_stream("revived", current_version=ANY)
    http("/admin/scavenge", b"")
    wait_until(lambda: sum(one.stream_name == "cut" for one in CLIENT.read_all()) == 4)
    for _ in range(2):
        append("order-1", 600)
        append("order-2", 3, content_type="application/octet-stream")
    append("links", 1, type="$>", data=b"6@cut")


def more():
    CLIENT.delete_stream("deleted", current_version=ANY)
    CLIENT.tombstone_stream("ended", current_version=ANY)
    for stream in ["revived", "counted", "order-1"]:
        append(stream, 2)
    CLIENT.create_subscription_to_stream("workers", "order-2", max_retry_count=7, consumer_strategy="Pinned")
    with CLIENT.read_subscription_to_stream("workers", "order-2") as consumer:
        for _ in range(4):
            consumer.ack(next(consumer))
        wait_until(lambda: CLIENT.get_subscription_info("workers", "order-2").last_checkpointed_event_position == "3")
    CLIENT.create_subscription_to_stream("category", "$ce-order", stream_position=7, resolve_links=True)
    CLIENT.create_subscription_to_all("filtered", filter_include=["order-2"], filter_by_stream_name=True)
    with CLIENT.read_subscription_to_all("filtered") as consumer:
        first = next(consumer)
        consumer.ack(first)
        wait_until(lambda: checkpoint_in_all("filtered") == first.commit_position)


def checkpoint_in_all(group):
    text = CLIENT.get_subscription_info(group).last_checkpointed_event_position
    return int(text.removeprefix("C:").split("/")[0]) if text else None


def show():
    for stream in [*SHORT, "$$cut", "links", "order-1", "order-2", "$ce-order"]:
        try:
            seen = [
                (one.stream_name, one.stream_position, one.id, one.type, one.content_type, one.data, one.metadata, one.recorded_at, one.commit_position)
                for one in CLIENT.get_stream(stream, resolve_links=True)
            ]
            print(stream, len(seen), seen[0][:2], hashlib.sha256(repr(seen).encode()).hexdigest())
        except (NotFoundError, StreamIsDeletedError) as error:
            print(stream, type(error).__name__)
    for group in sorted(CLIENT.list_subscriptions(), key=lambda group: group.group_name):
        print(group.group_name, group.last_checkpointed_event_position, group.max_retry_count, group.consumer_strategy)


def go_on():
    append("cut", 1, expected=8)
    assert [one.stream_position for one in CLIENT.get_stream("cut")] == [5, 6, 7, 8, 9]
    # The lag counts events, and not the gap in the positions before the first new one.
    series = 'quorate_persistent_subscription_events_behind{group="filtered"'
    (behind,) = [int(line.split()[-1]) for line in http("/metrics").splitlines() if line.startswith(series)]
    assert 0 < behind < 100_000, behind
    with CLIENT.read_subscription_to_stream("workers", "order-2") as consumer:
        assert next(consumer).stream_position == 4
    with CLIENT.read_subscription_to_all("filtered") as consumer:
        assert [(one.stream_name, one.stream_position) for one in (next(consumer) for _ in range(4))] == [
            ("order-2", revision) for revision in range(1, 5)
        ]
    # A checkpoint beyond the source's last visible event must not hide new events.
    with CLIENT.subscribe_to_all(commit_position=1_000_000) as subscription:
        assert next(subscription).stream_name == "cut"


faulthandler.dump_traceback_later(100, exit=True)
globals()[sys.argv[2]]()
sys.stdout.flush()
# The library's threads may prevent the interpreter from exiting.
os._exit(0)
