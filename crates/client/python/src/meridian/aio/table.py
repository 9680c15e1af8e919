"""Reads and writes of one table."""

import builtins
from collections.abc import AsyncIterator, Callable, Iterable
from dataclasses import dataclass, field, replace
from typing import Self

from meridian._repeat import Repeat
from meridian._write_id import new_write_id
from meridian.aio import _batch, _update, datatypes
from meridian.aio._caller import Caller, Report
from meridian.aio._conflicts import list_conflicts, resolve_conflict
from meridian.aio._key import Key
from meridian.aio.bounded import BoundedCounter
from meridian.aio.indexes import Index, list_indexes
from meridian.aio.lists import List
from meridian.aio.partition import Partition
from meridian.aio.watch import Watch
from meridian.batches import BatchStep
from meridian.conflicts import ConflictPage
from meridian.errors import Effect, MeridianError, _batch_results, _from_detail
from meridian.items import BatchResult
from meridian.v1 import client_pb2 as pb
from meridian.values import (
    Action,
    Consistency,
    Data,
    Delete,
    IndexStatus,
    Put,
    Row,
    _after,
    _encode,
    _put,
    _row,
    _values,
    _write,
)

_ANSWER_FULL = "MER-2007"


@dataclass(frozen=True)
class Table:
    """A handle for a table at a consistency level. Its calls raise `MeridianError`."""

    _caller: Caller = field(repr=False)
    name: str
    consistency: Consistency

    def at(self, consistency: Consistency) -> Self:
        """The same table at another level."""
        return replace(self, consistency=consistency)

    async def get(self, key: Data) -> Row:
        """Reads a key's values and the causal context that replaces them."""
        key = _encode(key)
        request = pb.GetRequest(
            table=self.name, key=key, consistency=self.consistency.value, with_context=True
        )
        report = Report()
        got = await self._caller.call(
            "Kv/Get", request, pb.GetResponse, table=self.name, key=key, report=report
        )
        return _row(key, got, report.merge_fault)

    async def put(
        self,
        key: Data,
        value: Data,
        *,
        context: bytes | None = None,
        ttl: float | None = None,
        if_absent: bool = False,
    ) -> bool:
        """Writes a key, to expire after `ttl` seconds or else by the table's default.

        In a siblings table, values that `context` does not cover remain as siblings. Returns false
        if a condition fails: `if_absent`, or at a serial level the context.
        """
        item = _put(key, value, context, ttl)
        request = pb.PutRequest(table=self.name, item=item, consistency=self.consistency.value)
        repeat = Repeat.by_context(request.consistency, item)
        if if_absent:
            request.condition = pb.CONDITION_ABSENT
            repeat = Repeat.by_write_id(request.consistency)
        done = await self._caller.call(
            "Kv/Put",
            request,
            pb.WriteResponse,
            table=self.name,
            key=item.key,
            writes=True,
            repeat=repeat,
        )
        return done.applied

    async def delete(self, key: Data, *, context: bytes | None = None) -> bool:
        """Deletes the values that `context` covers, or else those that a read would return.

        The result is that of `put`.
        """
        request = pb.DeleteRequest(
            table=self.name,
            key=_encode(key),
            context=context,
            write_id=new_write_id(),
            consistency=self.consistency.value,
        )
        done = await self._caller.call(
            "Kv/Delete",
            request,
            pb.WriteResponse,
            table=self.name,
            key=request.key,
            writes=True,
            repeat=Repeat.by_context(request.consistency, request),
        )
        return done.applied

    async def update(
        self, key: Data, change: Callable[[builtins.list[bytes]], Data | Action]
    ) -> bytes | Action:
        """Reads a key, passes its values to `change`, and stores the result in their place.

        `change` gets no value for a missing key, and several for siblings. It runs again if the key
        changed meanwhile, so it should have no side effects. The key keeps its expiry. Returns the
        result that took effect.

        After an error with `Effect.UNKNOWN`, the change was applied once or not at all.
        """
        target = pb.GetRequest(
            table=self.name, key=_encode(key), consistency=self.consistency.value
        )
        return await _update.update(self._caller, target, change)

    async def scan(self, prefix: Data = b"", *, page_rows: int = 1000) -> AsyncIterator[Row]:
        """All rows whose key has the prefix, in token order, fetched page by page."""
        request = pb.ScanRequest(
            table=self.name,
            prefix=_encode(prefix),
            limit=page_rows,
            with_values=True,
            consistency=self.consistency.value,
        )
        while True:
            page = await self._caller.call("Kv/Scan", request, pb.ScanResponse)
            for row in page.rows:
                yield Row(row.key, _values(row.values))
            if not page.HasField("next"):
                return
            request.cursor = page.next

    async def touch(self, key: Data, ttl: float | None) -> bool:
        """Expires a key of any type after `ttl` seconds, or never. Returns whether it exists."""
        expiry = pb.Expiry(kind=pb.Expiry.KIND_NEVER) if ttl is None else _after(ttl)
        request = pb.TouchRequest(
            table=self.name, key=_encode(key), expiry=expiry, consistency=self.consistency.value
        )
        done = await self._caller.call(
            "Kv/Touch",
            request,
            pb.TouchResponse,
            table=self.name,
            key=request.key,
            writes=True,
            repeat=Repeat.NEVER,
        )
        return done.existed

    async def multi_get(self, keys: Iterable[Data]) -> builtins.list[Row]:
        """Reads several keys. Returns their rows in order, or raises `BatchError`."""
        if isinstance(keys, str | bytes):
            raise TypeError("expected several keys, not one")
        names = [_encode(it) for it in keys]
        results: dict[bytes, Row | MeridianError] = {}
        pending = names
        while pending:
            request = pb.MultiGetRequest(
                table=self.name, keys=pending, consistency=self.consistency.value, with_context=True
            )
            got = await self._caller.call(
                "Kv/MultiGet", request, pb.MultiGetResponse, table=self.name, key=pending[0]
            )
            unread = []
            for key, it in zip(pending, got.results, strict=True):
                results[key] = _row(key, it.ok) if it.HasField("ok") else _from_detail(it.error)
                if it.error.code == _ANSWER_FULL:
                    unread.append(key)
            pending = unread if len(unread) < len(pending) else []
        return _batch_results([results[it] for it in names])

    async def batch(self, writes: Iterable[Put | Delete]) -> builtins.list[bool]:
        """Applies each write on its own. Returns the results of `put`, or raises `BatchError`."""
        request = pb.BatchRequest(table=self.name, consistency=self.consistency.value)
        for write in writes:
            request.items.append(_write(write))
            if write.table not in (None, self.name):
                raise ValueError("only an atomic batch can write to another table")
        if not request.items:
            return []
        report = Report()
        done = await self._caller.call(
            "Kv/Batch",
            request,
            pb.BatchResponse,
            table=self.name,
            key=request.items[0].key,
            writes=True,
            repeat=Repeat.by_context(request.consistency, *request.items),
            report=report,
        )
        # A false condition says nothing about an earlier attempt.
        declined = report.unknown or False
        earlier = Effect.UNKNOWN if report.unknown else Effect.NOT_APPLIED
        results = [
            (it.ok.applied or declined) if it.HasField("ok") else _from_detail(it.error, earlier)
            for it in done.results
        ]
        return _batch_results(results)

    async def atomic_batch(
        self, writes: Iterable[BatchStep], *, local: bool = False
    ) -> BatchResult:
        """Applies all writes or none. Readers may see some before the others.

        The result is false if an item's condition fails or a decrement is refused. `local` is as
        in `BoundedCounter.decrement`.
        """
        steps = tuple(writes)
        return await _batch.commit(self._caller, self.name, self.consistency, steps, local=local)

    def partition(self, key: Data) -> Partition:
        """The items with this partition key, in a table with sort keys."""
        return Partition(self._key(key, None))

    def index(self, name: str) -> Index:
        """A handle for a secondary index. This does not check that the index exists."""
        return Index(self._caller, self.name, self.consistency, name)

    async def indexes(self) -> builtins.list[IndexStatus]:
        """The table's secondary indexes, with the progress of their builds."""
        return await list_indexes(self._caller, self.name)

    async def conflicts(self, *, cursor: str | None = None) -> ConflictPage:
        """One page of the table's conflicts. Pass its `next` as `cursor`."""
        return await list_conflicts(self._caller, self.name, self.consistency, cursor)

    async def resolve_conflict(self, conflict_id: str, *keep: int) -> None:
        """Keeps the version with this number. A table with a merge function takes several."""
        await resolve_conflict(self._caller, self.name, self.consistency, conflict_id, keep)

    def bounded_counter(self, key: Data) -> BoundedCounter:
        """The bounded counter at a key of a typed table."""
        return BoundedCounter(self._key(key, None))

    def counter(self, key: Data, *, field: Data | None = None) -> datatypes.Counter:
        """The counter at a key of a typed table, or in a field of its map."""
        return datatypes.Counter(self._key(key, field))

    def grow_only_counter(
        self, key: Data, *, field: Data | None = None
    ) -> datatypes.GrowOnlyCounter:
        """The grow-only counter at a key of a typed table, or in a field of its map."""
        return datatypes.GrowOnlyCounter(self._key(key, field))

    def register(self, key: Data, *, field: Data | None = None) -> datatypes.Register:
        """The multi-value register at a key of a typed table, or in a field of its map."""
        return datatypes.Register(self._key(key, field))

    def flag(self, key: Data, *, field: Data | None = None) -> datatypes.Flag:
        """The flag at a key of a typed table, or in a field of its map."""
        return datatypes.Flag(self._key(key, field))

    def set(self, key: Data, *, field: Data | None = None) -> datatypes.Set:
        """The set at a key of a typed table, or in a field of its map."""
        return datatypes.Set(self._key(key, field))

    def grow_only_set(self, key: Data, *, field: Data | None = None) -> datatypes.GrowOnlySet:
        """The grow-only set at a key of a typed table, or in a field of its map."""
        return datatypes.GrowOnlySet(self._key(key, field))

    def sorted_set(self, key: Data, *, field: Data | None = None) -> datatypes.SortedSet:
        """The sorted set at a key of a typed table, or in a field of its map."""
        return datatypes.SortedSet(self._key(key, field))

    def hyperloglog(self, key: Data, *, field: Data | None = None) -> datatypes.HyperLogLog:
        """The HyperLogLog at a key of a typed table, or in a field of its map."""
        return datatypes.HyperLogLog(self._key(key, field))

    def map(self, key: Data) -> datatypes.Map:
        """The map at a key of a typed table."""
        return datatypes.Map(self._key(key, None))

    def list(self, key: Data) -> List:
        """The list at a key of a typed table."""
        return List(self._key(key, None))

    def _key(self, key: Data, field: Data | None) -> Key:
        name = None if field is None else _encode(field)
        return Key(self._caller, self.name, self.consistency, _encode(key), name)

    async def increment(self, key: Data, amount: int = 1) -> int:
        """Short for `counter(key).increment(amount)`."""
        return await self.counter(key).increment(amount)

    async def add_members(self, key: Data, *members: Data) -> int:
        """Short for `set(key).add(*members)`."""
        return await self.set(key).add(*members)

    async def remove_members(self, key: Data, *members: Data) -> int:
        """Short for `set(key).remove(*members)`."""
        return await self.set(key).remove(*members)

    async def members(self, key: Data) -> builtins.set[bytes]:
        """Short for `set(key).members()`."""
        return await self.set(key).members()

    def watch(
        self,
        *,
        key: Data | None = None,
        prefix: Data | None = None,
        cursor: bytes | None = None,
        initial: bool = False,
        expiries: bool = False,
        deltas: bool = False,
    ) -> Watch:
        """Watches a key, a prefix or the whole table, from now or from a `Checkpoint.cursor`.

        With `initial`, the existing keys are delivered too. With `expiries`, a key is delivered
        again when it expires. `deltas` implies both, and delivers only what was added to a
        lattice: see `Change.delta`.
        """
        return Watch(self._caller, self.name, key, prefix, cursor, initial, expiries, deltas)
