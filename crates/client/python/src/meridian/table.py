"""Reads and writes of one table."""

import math
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from typing import Self

from meridian import _update
from meridian._caller import Caller
from meridian.errors import MeridianError
from meridian.merge_fault import MergeFault
from meridian.v1 import client_pb2 as pb
from meridian.values import Action, Consistency, Data, Row, _encode, _values
from meridian.watch import Watch


@dataclass(frozen=True)
class Table:
    """A handle for a table at a consistency level. Its calls raise `MeridianError`."""

    _caller: Caller = field(repr=False)
    name: str
    consistency: Consistency

    def at(self, consistency: Consistency) -> Self:
        """The same table at another level."""
        return replace(self, consistency=consistency)

    def get(self, key: Data) -> Row:
        """Reads a key's values and the causal context that replaces them."""
        key = _encode(key)
        request = pb.GetRequest(
            table=self.name, key=key, consistency=self.consistency.value, with_context=True
        )
        faults: list[MergeFault] = []
        got = self._caller.call(
            "Kv/Get", request, pb.GetResponse, table=self.name, key=key, faults=faults
        )
        context = got.context if got.HasField("context") else None
        return Row(key, _values(got.values), context, faults[-1] if faults else None)

    def put(
        self, key: Data, value: Data, *, context: bytes | None = None, ttl: float | None = None
    ) -> bool:
        """Writes a key, to expire after `ttl` seconds or else by the table's default.

        In a siblings table, values that `context` does not cover remain as siblings. Returns false
        only at a serial level, where the context is a condition, if the key has changed.
        """
        item = pb.Write(
            key=_encode(key), value=_encode(value), context=context, write_id=uuid.uuid4().bytes
        )
        if ttl is not None:
            if ttl <= 0:
                raise ValueError("ttl must be positive")
            item.expiry.kind, item.expiry.millis = pb.Expiry.KIND_AFTER, math.ceil(ttl * 1000)
        request = pb.PutRequest(table=self.name, item=item, consistency=self.consistency.value)
        return self._caller.call(
            "Kv/Put", request, pb.WriteResponse, table=self.name, key=item.key, writes=True
        ).applied

    def delete(self, key: Data, *, context: bytes | None = None) -> bool:
        """Deletes the values that `context` covers, or else those that a read would return.

        The result is that of `put`.
        """
        request = pb.DeleteRequest(
            table=self.name,
            key=_encode(key),
            context=context,
            write_id=uuid.uuid4().bytes,
            consistency=self.consistency.value,
        )
        return self._caller.call(
            "Kv/Delete", request, pb.WriteResponse, table=self.name, key=request.key, writes=True
        ).applied

    def update(self, key: Data, change: Callable[[list[bytes]], Data | Action]) -> bytes | Action:
        """Reads a key, passes its values to `change`, and stores the result in their place.

        `change` gets no value for a missing key, and several for siblings. It runs again if the key
        changed meanwhile, so it should have no side effects. The key keeps its expiry. Returns the
        result that took effect.

        After an error with `Effect.UNKNOWN`, the change was applied once or not at all.
        """
        target = pb.GetRequest(
            table=self.name, key=_encode(key), consistency=self.consistency.value
        )
        return _update.update(self._caller, target, change)

    def scan(self, prefix: Data = b"", *, page_rows: int = 1000) -> Iterator[Row]:
        """All rows whose key has the prefix, in token order, fetched page by page."""
        request = pb.ScanRequest(
            table=self.name,
            prefix=_encode(prefix),
            limit=page_rows,
            with_values=True,
            consistency=self.consistency.value,
        )
        while True:
            page = self._caller.call("Kv/Scan", request, pb.ScanResponse)
            yield from (Row(row.key, _values(row.values)) for row in page.rows)
            if not page.HasField("next"):
                return
            request.cursor = page.next

    def increment(self, key: Data, amount: int = 1) -> int:
        """Adds to a counter of a typed table, and returns its new value in this datacenter."""
        return int(self._change(key, [pb.Operation(add=amount)]).steps[0].element.value)

    def add_members(self, key: Data, *members: Data) -> int:
        """Adds members to a set of a typed table. Returns how many were new."""
        done = self._change(key, [pb.Operation(insert=_encode(it)) for it in members])
        return sum(not step.existed for step in done.steps)

    def remove_members(self, key: Data, *members: Data) -> int:
        """Removes members from a set of a typed table. Returns how many existed."""
        done = self._change(key, [pb.Operation(remove=_encode(it)) for it in members])
        return sum(step.existed for step in done.steps)

    def members(self, key: Data) -> set[bytes]:
        """The members of a set of a typed table."""
        request = pb.ReadKeyRequest(
            table=self.name,
            key=_encode(key),
            page=pb.ReadKeyRequest.ElementPage(limit=1000),
            consistency=self.consistency.value,
        )
        members: set[bytes] = set()
        while True:
            page = self._caller.call(
                "Kv/ReadKey", request, pb.ReadKeyResponse, table=self.name, key=request.key
            )
            if page.kind not in (pb.KEY_KIND_UNSPECIFIED, pb.KEY_KIND_SET, pb.KEY_KIND_G_SET):
                raise MeridianError("the key does not hold a set", code="MER-1010")
            members.update(it.element.member for it in page.elements)
            if not page.HasField("next"):
                return members
            request.page.after = page.next

    def _change(self, key: Data, operations: list[pb.Operation]) -> pb.ChangeResponse:
        if not operations:
            return pb.ChangeResponse()
        request = pb.ChangeRequest(
            table=self.name,
            key=_encode(key),
            steps=[pb.Step(operation=it) for it in operations],
            shows=pb.SHOWS_AFTER,
            consistency=self.consistency.value,
            write_id=uuid.uuid4().bytes,
        )
        return self._caller.call(
            "Kv/Change",
            request,
            pb.ChangeResponse,
            table=self.name,
            key=request.key,
            writes=True,
            repeatable=False,
        )

    def watch(
        self,
        *,
        key: Data | None = None,
        prefix: Data | None = None,
        cursor: bytes | None = None,
        initial: bool = False,
    ) -> Watch:
        """Watches a key, a prefix or the whole table, from now or from a `Checkpoint.cursor`.

        With `initial`, the existing keys are delivered too.
        """
        return Watch(self._caller, self.name, key, prefix, cursor, initial)
