"""Runs the shared fault cases. Both clients take each step together, so a fault serves both."""

import asyncio
import contextlib
import itertools
import json
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cluster import PATIENCE, Cluster, eventually, running
from either import done, each
from test_conformance import Runner, to_json

import meridian
from meridian import Change, Consistency, MeridianError

FOLDER = Path(__file__).parents[2] / "conformance"
CASES = json.loads((FOLDER / "faults.json").read_text())
APIS = {"blocking": meridian, "asyncio": meridian.aio}


@pytest.fixture(scope="module")
def faulty(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    flags = ["--topology", str(FOLDER / "faults.toml"), "--proxy-all"]
    with running(tmp_path_factory.mktemp("faults"), *flags) as cluster:
        with cluster.client("us-1") as client:
            for case, api in itertools.product(CASES, APIS):
                client.create_table(f"app.{api}-{case['name']}", policy=case["policy"])
        yield cluster


@pytest.fixture
def addresses(faulty: Cluster) -> Iterator[dict[str, str]]:
    with socket.create_server(("127.0.0.1", 0)) as mute, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield {
            "mute": f"127.0.0.1:{mute.getsockname()[1]}",
            "closed": f"127.0.0.1:{closed.getsockname()[1]}",
            **{name: it["grpc"] for name, it in faulty.nodes.items()},
        }


def is_whole(cluster: Cluster, table: str) -> bool:
    with contextlib.suppress(OSError, MeridianError):
        for name in cluster.nodes:
            cluster.http_get(name, "/health/ready")
            with cluster.client(name, discover=False) as client:
                client.table(table).at(Consistency.ALL).get("ready")
        return True
    return False


class Application:
    def __init__(self, api: str, case: dict[str, Any], addresses: dict[str, str]) -> None:
        options, name = case["client"], f"app.{api}-{case['name']}"
        self.moves: list[str] = []
        self.seen: dict[str, list[str]] = {}
        self.client = APIS[api].Client(
            [addresses[it] for it in options["endpoints"]],
            discover=options.get("discover", True),
            timeout=options.get("timeout_ms", 600_000) / 1000,
            on_datacenter_change=lambda _, new: self.moves.append(new),
        )
        self.plain = self.client.table(name)
        self.table = self.client.session().table(name) if options.get("session") else self.plain

    async def take(self, step: dict[str, Any]) -> None:
        runner = Runner(self.table.at(Consistency[step.get("level", "LOCAL_QUORUM")]))
        match step:
            case {"call": call, "fails": effect}:
                with pytest.raises(MeridianError) as raised:
                    await runner.run(*call)
                assert raised.value.effect.value == effect
            case {"call": call, "expect": expected}:
                assert to_json(await runner.run(*call)) == expected, step
            case {"call": call}:
                await runner.run(*call)
            case {"watch": prefix}:
                self.watch = self.table.watch(prefix=prefix)
                await anext(each(self.watch))
            case {"watched": wanted}:
                while any(self.seen.get(key) != [value] for key, value in wanted.items()):
                    if isinstance(event := await anext(each(self.watch)), Change):
                        self.seen[to_json(event.key)] = to_json(event)
            case {"moves": moves, "while_writing": key}:
                value, is_last = None, False
                while not is_last:
                    is_last = len(self.moves) >= len(moves)
                    assert (await done(self.plain.get(key))).value == value
                    value = b"%d" % (int(value or 0) + 1)
                    await done(self.plain.put(key, value))
                assert self.moves == moves
            case _:
                assert self.moves == step["moves"]


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["name"])
def test_fault(faulty: Cluster, addresses: dict[str, str], case: dict[str, Any]) -> None:
    eventually("the cluster is whole", lambda: is_whole(faulty, f"app.asyncio-{case['name']}"))
    blocking, concurrent = (Application(api, case, addresses) for api in APIS)

    async def run() -> None:
        try:
            for step in case["steps"]:
                if "dev" in step:
                    await asyncio.to_thread(faulty.run, "dev", *step["dev"])
                else:
                    in_thread = asyncio.to_thread(asyncio.run, blocking.take(step))
                    await asyncio.gather(in_thread, concurrent.take(step))
        finally:
            blocking.client.close()
            await concurrent.client.close()

    asyncio.run(asyncio.wait_for(run(), PATIENCE))
