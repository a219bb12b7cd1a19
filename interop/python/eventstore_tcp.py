"""Tests the legacy Event Store TCP protocol with photonpump.

usage: eventstore_tcp.py PORT,PORT,...
"""

import asyncio
import sys
from uuid import uuid4

from photonpump import NewEvent, connect, exceptions, messages_pb2

PORTS = [int(port) for port in sys.argv[1].split(",")]


def message(*fields) -> bytes:
    """Encodes integers and short byte strings as protobuf fields numbered from 1."""
    out = b""
    for number, value in enumerate(fields, 1):
        if isinstance(value, bytes):
            out += bytes([number << 3 | 2, len(value)]) + value
        else:
            out += bytes([number << 3, *(value >> shift & 127 | 128 for shift in range(0, 63, 7)), value >> 63 & 1])
    return out


async def filters(client, stream) -> None:
    """Tests filtered reads with raw messages, because only the .NET client supports them. The stream has the
    last 61 events of $all, and the last event's type is Last.
    """
    reader, writer = await asyncio.open_connection("127.0.0.1", PORTS[2])

    async def receive(expected) -> bytes:
        while True:
            package = await reader.readexactly(int.from_bytes(await reader.readexactly(4), "little"))
            if package[0] != 1:
                assert package[0] == expected, package
                return package[18:]

    async def request(command, expected, *fields) -> bytes:
        package = bytes([command, 0]) + uuid4().bytes + message(*fields)
        writer.write(len(package).to_bytes(4, "little") + package)
        return await receive(expected)

    async def read(command, expected, at, count, window, by):
        page = messages_pb2.ReadAllEventsCompleted.FromString(await request(command, expected, at, at, count, window, 0, 0, by))
        # The filtered response has its end-of-stream flag in the field where this message has its result.
        return [one.event.event_number for one in page.events], page.next_commit_position, bool(page.result)

    of_stream, made, last = message(0, 1, stream.encode()), message(1, 0, b"^Ma.e$"), message(1, 1, b"La")
    numbers, at, is_end = await read(0xBC, 0xBE, -1, 3, 100, made)
    assert (numbers, is_end) == ([59, 58, 57], False), numbers
    assert await read(0xBA, 0xBB, at, 1, 2, last) == ([], at + 2, False)
    assert await read(0xBA, 0xBB, at + 2, 9, 9, of_stream) == ([59, 60], at + 4, True)
    await request(0xD2, 0xF0, b"", 0, message(1, 0, b"("), 2)
    await request(0xD2, 0xC1, b"", 0, last, 2)
    await receive(0xD3)
    await client.publish("filtered", [NewEvent("Made", data={}), NewEvent("Later", data={})])
    assert messages_pb2.StreamEventAppeared.FromString(await receive(0xC2)).event.event.event_type == "Later"
    await receive(0xD3)
    writer.close()


async def main() -> None:
    # The nodes form one cluster, so any node can serve any request.
    async with connect(host="127.0.0.1", port=PORTS[0]) as here, connect(host="127.0.0.1", port=PORTS[1]) as there:
        stream = f"tcp-{uuid4()}"
        await here.publish_event(stream, "Made", body={"at": 0}, metadata={"by": "test"})
        await there.publish(stream, [NewEvent("Made", data={"at": at}) for at in range(1, 60)])
        assert (await here.get_event(stream, 59)).event.json() == {"at": 59}
        assert [one.event.json()["at"] async for one in there.iter(stream, batch_size=7)] == list(range(60))
        missing = await asyncio.gather(here.get(f"none-{uuid4()}"), return_exceptions=True)
        assert isinstance(missing[0], exceptions.StreamNotFound), missing

        # Past events, then live ones.
        subscription = await here.subscribe_to(stream, start_from=0)
        await there.publish_event(stream, "Last", body={})
        seen = 0
        async for one in subscription.events:
            seen += 1
            if one.event.type == "Last":
                break
        assert seen == 61, seen
        await filters(there, stream)

        await there.create_subscription("workers", stream, start_from=0)
        consumer = await here.connect_subscription("workers", stream)
        done = 0
        async for one in consumer.events:
            await consumer.ack(one)
            done += 1
            if done == 61:
                break
    print("the legacy TCP protocol works", flush=True)


asyncio.run(asyncio.wait_for(main(), 60))
