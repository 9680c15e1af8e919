"""Watches, also across the death of their node."""

import asyncio
import socket
import threading
from collections.abc import Iterator

import pytest
from cluster import PATIENCE, Cluster

import meridian
from meridian import Change, Checkpoint, Client, Consistency, Watch
from meridian._dialer import WatchChannels


def events(watch: Watch) -> Iterator[Change | Checkpoint]:
    """The events until the test runs out of patience."""
    timer = threading.Timer(PATIENCE, watch.close)
    timer.daemon = True
    timer.start()
    return watch


def change_of(key: bytes, watch: Watch) -> Change:
    return next(it for it in events(watch) if isinstance(it, Change) and it.key == key)


def test_a_connection_holds_100_watches_and_reuses_their_places() -> None:
    class Held:
        def __init__(self, channel: object) -> None:
            self.channel = channel

    pool = WatchChannels()
    held = [pool.place(object, Held) for _ in range(201)]
    first, second, third = pool.channels()
    assert [it.channel for it in held] == [first] * 100 + [second] * 100 + [third]
    del held[150]
    assert pool.place(object, Held).channel is second


def test_a_watch_of_a_lattice_delivers_deltas(client: Client) -> None:
    table = client.create_table("app.deltas", merge="union-json", sort_key=True).at(Consistency.ALL)
    table.partition("room").put("a", "[1]")
    with table.watch(key="room", deltas=True) as watch:
        assert not change_of(b"room", watch).delta
        table.partition("room").put("a", "[2]")
        change = change_of(b"room", watch)
    assert (change.delta, change.items[0].values[0].data) == (True, b"[2]")


def test_a_watch_delivers_existing_keys_and_resumes_elsewhere(
    client: Client, cluster: Cluster
) -> None:
    table = client.create_table("app.watched", policy="lww")
    table.put("a/old", "1")
    table.put("b/other", "1")
    keys = set()
    with table.watch(prefix="a/", initial=True) as watch:
        for event in events(watch):
            if isinstance(event, Change):
                keys.add(event.key)
            elif event.initial_done:
                break
    assert keys == {b"a/old"}
    assert list(watch) == []

    table.delete("a/old")
    with cluster.client("eu-1") as remote:
        watch = remote.table("app.watched").watch(prefix="a/", cursor=event.cursor)
        while not change_of(b"a/old", watch).deleted:
            pass
    assert not any(isinstance(it, Change) and it.key != b"a/old" for it in watch)
    with pytest.raises(meridian.UnknownTableError):
        client.table("app.none").watch()


def test_a_watch_delivers_merged_and_deleted_items(client: Client) -> None:
    table = client.create_table("app.items", sort_key=True, merge="union-json", default_ttl=1000)
    room = table.partition("room")
    with table.watch() as watch:
        items = (item for it in events(watch) if isinstance(it, Change) for item in it.items)
        for value in ("[1]", "[2]"):
            room.put(("ann", 7), value)
        assert next(it for it in items if it.value == b"[1,2]").values[0].expires_ms
        room.delete_range()
        deleted = next(it for it in items if not it.values)
        assert meridian.sort_keys.decode(deleted.sort_key) == ("ann", 7)


def test_a_watch_delivers_the_entries_of_a_stream(client: Client, cluster: Cluster) -> None:
    table, value = client.create_table("app.logs", policy="typed"), b"x" * 200
    host, port = cluster.node("us-1").resp.split(":")
    with table.watch() as watch, socket.create_connection((host, int(port))) as redis:
        redis.sendall(b"SELECT app.logs\r\nXADD log 300-1 a 1\r\n")
        change_of(b"log", watch)
        redis.sendall(b"XADD log MAXLEN 1 400-2 b " + value + b"\r\n")
        change = change_of(b"log", watch)
    entries = [(it.id, it.fields) for it in change.entries or ()]
    assert entries == [("300-1", ()), ("400-2", ((b"b", value),))]
    assert (change.partial, change.continued, change.reset) == (False, False, False)


def test_a_watch_survives_its_node(own_cluster: Cluster) -> None:
    async def kill_and_put() -> Change:
        async with (
            asyncio.timeout(PATIENCE),
            own_cluster.client("us-1", api=meridian.aio) as other,
            other.table(table.name).watch() as watch,
        ):
            own_cluster.kill("us-1")
            await other.table(table.name).put("key", "value")
            return await anext(it async for it in watch if isinstance(it, Change))

    with own_cluster.client("us-1") as client:
        table = client.create_table("app.survivor", policy="lww")
        with table.watch() as watch:
            for change in (asyncio.run(kill_and_put()), change_of(b"key", watch)):
                assert [it.data for it in change.values] == [b"value"]
