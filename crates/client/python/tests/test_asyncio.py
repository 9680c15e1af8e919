"""What only the asyncio client has: tasks, cancellation and a deferred connection."""

import asyncio
import socket

import pytest
from cluster import PATIENCE, Cluster

import meridian
from meridian import aio


def test_tasks_share_a_client_and_a_session(cluster: Cluster) -> None:
    client = cluster.client("eu-1", api=aio, datacenter="us")

    async def run() -> None:
        async with client:
            await client.create_table("app.tasks", policy="typed")
            session = client.session()
            counter = session.table("app.tasks").counter("n")
            counts = await asyncio.gather(*(counter.increment() for _ in range(30)))
            assert sorted(counts) == list(range(1, 31))
            assert 1 <= len(session.tokens) <= 8
        with pytest.raises(ValueError, match="closed"):
            await counter.get()

    asyncio.run(run())


def test_the_first_call_checks_the_datacenter(cluster: Cluster) -> None:
    client = cluster.client("us-1", api=aio, datacenter="mars")
    with pytest.raises(meridian.InvalidRequestError, match="mars"):
        asyncio.run(client.table("app.any").get("k"))


def test_watches_that_wait_for_their_turn_fail_if_none_opens() -> None:
    async def run(address: str) -> list[object]:
        async with aio.Client(address, discover=False, timeout=0.2) as client:
            opening = (anext(client.table("app.any").watch(key=str(it))) for it in range(100))
            return await asyncio.gather(*opening, return_exceptions=True)

    with socket.create_server(("127.0.0.1", 0)) as mute:
        errors = asyncio.run(run(f"127.0.0.1:{mute.getsockname()[1]}"))
    assert all(isinstance(it, meridian.MeridianError) and it.retryable for it in errors)
    assert "no node has accepted a watch" in str(errors[-1])


async def next_key(watch: aio.Watch) -> bytes | None:
    async for event in watch:
        if isinstance(event, meridian.Change):
            return event.key
    return None


def test_a_watch_outlives_a_cancelled_read_and_ends_with_its_client(cluster: Cluster) -> None:
    async def run() -> None:
        async with asyncio.timeout(PATIENCE), cluster.client("us-1", api=aio) as client:
            table = await client.create_table("app.cancelled", policy="lww")
            async with table.watch() as watch, table.watch(key="idle") as idle:
                waiting = asyncio.create_task(next_key(idle))
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(next_key(watch), 0.01)
                await table.put("k", "v")
                assert await next_key(watch) == b"k"
                await client.close()
                assert await waiting is None

    asyncio.run(run())
