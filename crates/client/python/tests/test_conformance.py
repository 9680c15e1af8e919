"""Runs crates/client/conformance through the blocking client and the asyncio client."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from cluster import Cluster
from either import done, each

from meridian import (
    Action,
    AddBounded,
    Change,
    CheckItem,
    Consistency,
    Delete,
    DeleteItem,
    DeleteRange,
    Effect,
    InPartition,
    Item,
    MeridianError,
    Put,
    PutItem,
    Row,
    sort_keys,
)

FILES = sorted((Path(__file__).parents[2] / "conformance").glob("*.json"))
FILES = [file for file in FILES if file.name != "faults.json"]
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
        case Row() | Change() | Item():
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


def part(value: Any) -> Any:
    if not isinstance(value, dict):
        return value
    [(kind, it)] = value.items()
    return {"bytes": from_json, "integer": int, "float": float, "time": sort_keys.to_time}[kind](it)


def sort_key(value: Any) -> Any:
    return tuple(map(part, value)) if isinstance(value, list) else part(from_json(value))


def bounds(options: dict[str, Any]) -> dict[str, Any]:
    return {name: sort_key(it) for name, it in options.items()}


class Runner:
    def __init__(self, table: Any) -> None:
        self.table = table
        self.context = None
        self.item: Any = None

    async def run(self, name: str, *arguments: Any) -> Any:
        if name == "commit":
            result = await done(self.table.atomic_batch(map(self.step, arguments)))
            assert bool(result) == (not result.failed)
            return [result.failed, result.refusal and result.refusal.value]
        family, _, method = name.partition(".")
        if family in ("sort_key", "items", "index", "bounded"):
            return await getattr(self, family)(method, *arguments)
        return await self.call(name, *map(from_json, arguments))

    async def initial(self, **keys: bytes) -> list[Change]:
        watch, changes = self.table.watch(**keys, initial=True), []
        async for event in each(watch):
            if isinstance(event, Change):
                changes.append(event)
            elif event.initial_done:
                watch.close()
        return changes

    async def sort_key(self, method: str, key: Any) -> Any:
        data = sort_keys.encode(sort_key(key))
        try:
            assert sort_keys.encode(sort_keys.decode(data)) == data
        except ValueError:
            return False
        return {"encode": data.hex(), "is_tuple": True}[method]

    def item_write(self, write: dict[str, Any]) -> Any:
        if "delete_range" in write:
            return DeleteRange(**bounds(write["delete_range"]))
        options = {**write, "sort_key": sort_key(write["sort_key"])}
        if "context" in write:
            options["context"] = self.item.context
        if "if_version" in write:
            options["if_version"] = self.item.version
        if "put" in write:
            return PutItem(value=from_json(options.pop("put")), **options)
        return DeleteItem(**options) if options.pop("delete", False) else CheckItem(**options)

    def step(self, step: dict[str, Any]) -> Any:
        key = from_json(step["key"])
        if "add" in step:
            return AddBounded(key, step["add"], table=f"{self.table.name}-stock")
        if "item" in step:
            return InPartition(key, self.item_write(step["item"]))
        return Put(key, from_json(step["put"])) if "put" in step else Delete(key)

    async def items(self, method: str, name: str, *arguments: Any) -> Any:
        partition = self.table.partition(from_json(name))
        match method, *arguments:
            case "get", key:
                self.item = await done(partition.get(sort_key(key)))
                return self.item
            case "expires", key:
                item = await done(partition.get(sort_key(key)))
                return [it.expires_ms is not None for it in item.values]
            case "get_many", keys:
                return await done(partition.get_many(map(sort_key, keys)))
            case "put" | "delete" | "touch", key, *value:
                return await done(getattr(partition, method)(sort_key(key), *from_json(value)))
            case "delete_range" | "count", options:
                return await done(getattr(partition, method)(**bounds(options)))
            case "range", options:
                found = partition.range(**bounds(options), page_rows=2)
                return [it.value async for it in each(found)]
            case "batch", writes:
                result = await done(partition.batch(map(self.item_write, writes)))
                assert bool(result) == (not result.failed)
                return result.failed
            case ("watch",):
                changes = await self.initial(key=from_json(name))
                latest = {it.sort_key: it for change in changes for it in change.items}
                return {key: it for key, it in latest.items() if it.values}
        raise NotImplementedError(method)

    async def index(self, method: str, name: str = "", *arguments: Any) -> Any:
        index = self.table.index(name)
        if method == "list":
            return [(it.name, it.field) for it in await done(self.table.indexes())]
        if method == "items":
            rows = each(index.query(eq=arguments[0]))
            return [(it.key, it.sort_key, bool(it.version)) async for it in rows]
        if method == "query":
            return [row.key async for row in each(index.query(**arguments[0], page_rows=2))]
        return await done(getattr(index, method)(*arguments))

    async def bounded(self, method: str, key: str, amount: str = "0", bound: str = "") -> Any:
        counter = self.table.bounded_counter(from_json(key))
        if method == "watch":
            return [str(it) for it in (await self.initial(key=from_json(key)))[-1].bounded]
        if method == "get":
            state = await done(counter.get())
            return state and [str(state.value), str(state.bound), str(sum(state.shares.values()))]
        options = {"bound": int(bound)} if bound else {}
        result = await done(getattr(counter, method)(int(amount), **options))
        return str(result.value) if result else result.refusal.value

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
                return {it.key: it for it in await self.initial(prefix=prefix)}
        return await typed(table, name, *arguments)


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["name"])
def test_case(cluster: Cluster, api: Any, case: dict[str, Any]) -> None:
    async def run() -> None:
        client = cluster.client("us-1", api=api)
        name = f"app.{api.__name__.replace('.', '-')}-{case['name']}"
        table = await done(
            client.create_table(name, policy=case["policy"], sort_key="sort_key" in case)
        )
        if "stock" in case:
            await done(client.create_table(f"{name}-stock", policy="typed"))
        # A watch reads one replica, which must have every write.
        runner = Runner(table.at(Consistency.ALL))
        for step in case["steps"]:
            call = runner.run(*step["call"])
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
