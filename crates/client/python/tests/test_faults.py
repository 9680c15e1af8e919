"""Runs the shared fault cases. Both clients take each step together, so a fault serves both."""

import asyncio
import contextlib
import functools
import itertools
import json
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cluster import PATIENCE, Cluster, eventually
from either import done, each
from relay import Relay
from test_conformance import Runner, to_json

import meridian
from meridian import Change, Consistency, MeridianError

FOLDER = Path(__file__).parents[2] / "conformance"
CASES = json.loads((FOLDER / "faults.json").read_text())
APIS = {"blocking": meridian, "asyncio": meridian.aio}


@pytest.fixture(scope="module")
def faulty() -> Iterator[Cluster]:
    flags = ["--topology", str(FOLDER / "faults.toml"), "--proxy-all"]
    with Cluster(*flags) as cluster:
        with cluster.client("us-1") as client:
            for case, api in itertools.product(CASES, APIS):
                client.create_table(f"app.{api}-{case['name']}", policy=case["policy"])
        yield cluster


@pytest.fixture
def late(faulty: Cluster) -> Iterator[Relay]:
    with Relay(faulty.node("eu-1").grpc, is_open=False) as relay:
        yield relay


@pytest.fixture
def addresses(faulty: Cluster, late: Relay) -> Iterator[dict[str, str]]:
    with (
        socket.create_server(("127.0.0.1", 0)) as mute,
        socket.socket() as closed,
        Relay(faulty.node("us-1").grpc, down=2e-6) as slow,
    ):
        closed.bind(("127.0.0.1", 0))
        yield {
            "mute": f"127.0.0.1:{mute.getsockname()[1]}",
            "closed": f"127.0.0.1:{closed.getsockname()[1]}",
            "late": late.address,
            "slow": slow.address,
            "strict": faulty.node("us-1").grpc,
            **{it.name: it.grpc for it in faulty.nodes},
        }


def is_whole(cluster: Cluster, table: str) -> bool:
    with contextlib.suppress(OSError, MeridianError):
        for node in cluster.nodes:
            cluster.http_get(node.name, "/health/ready")
            with cluster.client(node.name, discover=False) as client:
                client.table(table).at(Consistency.ALL).get("ready")
        return True
    return False


class Application:
    def __init__(self, api: str, case: dict[str, Any], addresses: dict[str, str]) -> None:
        self.api, self.options, self.name = APIS[api], case["client"], f"app.{api}-{case['name']}"
        self.endpoints = [addresses[it] for it in self.options["endpoints"]]
        self.moves: list[str] = []
        self.seen: dict[str, list[str]] = {}
        self.watches: list[Any] = []
        self.client: Any = None

    @functools.cached_property
    def table(self) -> Any:
        """The first step creates the client, which may fail."""
        self.client = self.api.Client(
            self.endpoints,
            datacenter=self.options.get("datacenter"),
            failover=self.options.get("failover", ()),
            discover=self.options.get("discover", True),
            timeout=self.options.get("timeout_ms", 600_000) / 1000,
            on_datacenter_change=lambda _, new: self.moves.append(new),
        )
        source = self.client.session() if self.options.get("session") else self.client
        return source.table(self.name)

    async def call(self, step: dict[str, Any]) -> Any:
        runner = Runner(self.table.at(Consistency[step.get("level", "LOCAL_QUORUM")]))
        return to_json(await runner.run(*step["call"]))

    async def call_while_cancelling(self, step: dict[str, Any], count: int) -> Any:
        keys = range(count if self.api is meridian.aio else 0)
        reads = [asyncio.create_task(self.table.get(f"other{it}")) for it in keys]
        for read in reads:
            asyncio.get_running_loop().call_later(0.001, read.cancel)
        result = await self.call(step)
        for outcome in await asyncio.gather(*reads, return_exceptions=True):
            assert not isinstance(outcome, Exception)
        return result

    async def watch(self, **keys: str) -> None:
        self.watches.append(self.table.watch(**keys))
        await anext(each(self.watches[-1]))

    async def get_in_parallel(self, key: str) -> Any:
        return await done(await asyncio.to_thread(self.table.get, key))

    async def take(self, step: dict[str, Any]) -> None:
        match step:
            case {"fails": effect}:
                with pytest.raises(MeridianError) as raised:
                    await self.call(step)
                assert raised.value.effect.value == effect
                assert step.get("mentions", "") in str(raised.value)
            case {"while_cancelling": count, "expect": expected}:
                for _ in range(10):
                    assert await self.call_while_cancelling(step, count) == expected
            case {"expect": expected}:
                assert await self.call(step) == expected, step
            case {"call": _}:
                await self.call(step)
            case {"put_keys": count}:
                for number in range(count):
                    await done(self.table.put(f"k{number}", "v"))
            case {"get_keys_at_once": count}:
                rows = await asyncio.gather(*(self.get_in_parallel(f"k{n}") for n in range(count)))
                assert [row.value for row in rows] == [b"v"] * count
            case {"large_value": size}:
                await done(self.table.put("large", bytes(size)))
                assert (await done(self.table.get("large"))).value == bytes(size)
            case {"watch": prefix}:
                await self.watch(prefix=prefix)
            case {"watch_keys": count}:
                for number in range(count):
                    await self.watch(key=f"k{number}")
            case {"watched": wanted}:
                while any(self.seen.get(key) != [value] for key, value in wanted.items()):
                    if isinstance(event := await anext(each(self.watches[-1])), Change):
                        self.seen[to_json(event.key)] = to_json(event)
            case {"moves": moves, "while_writing": key}:
                plain, value, is_last = self.client.table(self.name), None, False
                while not is_last:
                    is_last = len(self.moves) >= len(moves)
                    assert (await done(plain.get(key))).value == value
                    value = b"%d" % (int(value or 0) + 1)
                    await done(plain.put(key, value))
                assert self.moves == moves
            case _:
                assert self.moves == step["moves"]


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["name"])
def test_fault(
    faulty: Cluster, addresses: dict[str, str], late: Relay, case: dict[str, Any]
) -> None:
    eventually("the cluster is whole", lambda: is_whole(faulty, f"app.asyncio-{case['name']}"))
    blocking, concurrent = (Application(api, case, addresses) for api in APIS)

    async def run() -> None:
        try:
            for step in case["steps"]:
                if "dev" in step:
                    await asyncio.to_thread(faulty.run, "dev", *step["dev"])
                elif "open" in step:
                    late.is_open = True
                else:
                    in_thread = asyncio.to_thread(asyncio.run, blocking.take(step))
                    await asyncio.gather(in_thread, concurrent.take(step))
        finally:
            for client in filter(None, (blocking.client, concurrent.client)):
                await done(client.close())

    asyncio.run(asyncio.wait_for(run(), PATIENCE))
