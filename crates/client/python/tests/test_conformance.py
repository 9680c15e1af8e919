"""Runs crates/client/conformance through the blocking client and the asyncio client."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from cluster import Cluster
from either import done, each

from meridian import Action, Change, Consistency, Delete, Effect, MeridianError, Put, Row

FILES = sorted((Path(__file__).parents[2] / "conformance").glob("*.json"))
CASES = [case for file in FILES for case in json.loads(file.read_text())]
assert CASES


def from_json(value: Any) -> Any:
    if isinstance(value, list):
        return [from_json(it) for it in value]
    return value.encode("latin-1") if isinstance(value, str) else value


def to_json(value: Any) -> Any:
    match value:
        case bytes():
            return value.decode("latin-1")
        case Row() | Change():
            return sorted(to_json(it.data) for it in value.values)
        case set():
            return sorted(map(to_json, value))
        case dict():
            return sorted(map(to_json, value.items()))
        case list() | tuple():
            return [to_json(it) for it in value]
    return value


async def typed(table: Any, name: str, key: Any, *arguments: Any) -> Any:
    kind, method = name.split(".")
    handle = getattr(table, kind)
    call = getattr(handle(key[0], field=key[1]) if isinstance(key, list) else handle(key), method)
    match name, *arguments:
        case "counter.increment", amount:
            result = call(int(amount))
        case "map.set" | "sorted_set.add", pairs:
            result = call(dict(pairs))
        case "list.push", values, side:
            result = call(*values, side=side.decode())
        case _, dict(options):
            result = call(**options)
        case _, list(names):
            result = call(*names)
        case _:
            result = call(*arguments)
    return str(await done(result)) if kind.endswith("counter") else await done(result)


class Runner:
    def __init__(self, table: Any) -> None:
        self.table = table
        self.context = None

    async def call(self, name: str, *arguments: Any) -> Any:
        table = self.table
        match name, *arguments:
            case "get", key:
                row = await done(table.get(key))
                self.context = row.context
                return row
            case "expires", key:
                return [it.expires_ms is not None for it in (await done(table.get(key))).values]
            case "put" | "delete" | "touch" | "multi_get", *_:
                return await done(getattr(table, name)(*arguments))
            case "put_after", key, value:
                return await done(table.put(key, value, context=self.context))
            case "delete_after", key:
                return await done(table.delete(key, context=self.context))
            case "put_if_absent", key, value:
                return await done(table.put(key, value, if_absent=True))
            case "append", key, tail:
                return await done(table.update(key, lambda old: b"".join(sorted(old)) + tail))
            case "update_delete", key:
                return await done(table.update(key, lambda _: Action.DELETE))
            case "batch" | "atomic_batch", items:
                writes = [Delete(key) if it is None else Put(key, it) for key, it in items]
                return await done(getattr(table, name)(writes))
            case "scan", prefix:
                return sorted([row.key async for row in each(table.scan(prefix, page_rows=2))])
            case "watch", prefix:
                watch, states = table.watch(prefix=prefix, initial=True), {}
                async for event in each(watch):
                    if isinstance(event, Change):
                        states[event.key] = event
                    elif event.initial_done:
                        watch.close()
                return states
        return await typed(table, name, *arguments)


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["name"])
def test_case(cluster: Cluster, api: Any, case: dict[str, Any]) -> None:
    async def run() -> None:
        client = cluster.client("us-1", api=api)
        name = f"app.{api.__name__.replace('.', '-')}-{case['name']}"
        table = await done(client.create_table(name, policy=case["policy"]))
        # A watch reads one replica, which must have every write.
        runner = Runner(table.at(Consistency.ALL))
        for step in case["steps"]:
            call = runner.call(step["call"][0], *from_json(step["call"][1:]))
            if "error" in step:
                with pytest.raises(MeridianError) as raised:
                    await call
                assert (raised.value.code, raised.value.effect) == (
                    step["error"],
                    Effect.NOT_APPLIED,
                )
            elif "expect" in step:
                assert to_json(await call) == step["expect"], step
            else:
                await call
        await done(client.close())

    asyncio.run(run())
