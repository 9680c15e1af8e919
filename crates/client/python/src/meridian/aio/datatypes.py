"""Handles for the data types of docs/data-types.md.

A missing key reads as empty. Each update is atomic.
"""

import math
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import ClassVar, TypeVar

from meridian import _hyperloglog
from meridian.aio._key import PAGE_ELEMENTS, Key
from meridian.errors import MeridianError
from meridian.v1 import client_pb2 as pb
from meridian.values import Data, _encode

# The keys of a Mapping are invariant.
Name = TypeVar("Name", bound=Data)


@dataclass(frozen=True)
class _Handle:
    _key: Key


class Counter(_Handle):
    """A number whose concurrent increments add up."""

    async def increment(self, amount: int = 1) -> int:
        """Returns the new value in this datacenter."""
        element = await self._key.result_of(pb.Operation(add=amount))
        return int(element.value)

    async def increment_float(self, amount: float) -> Decimal:
        """Adds in exact decimal arithmetic, and returns the new value."""
        element = await self._key.result_of(pb.Operation(add_float=amount))
        return Decimal(element.value.decode())

    async def get(self) -> int | Decimal:
        """The value, which is a `Decimal` only if it is not written as an integer."""
        element = await self._key.find(pb.KEY_KIND_VALUE)
        text = b"0" if element is None else element.value
        number = re.fullmatch(rb"-?\d+((?:\.\d+)?(?:[eE][-+]?\d{1,9})?)", text)
        if number is None:
            raise MeridianError("the value is not a number", code="MER-1011")
        return Decimal(text.decode()) if number[1] else int(text)


class GrowOnlyCounter(_Handle):
    """A counter that never decreases."""

    async def increment(self, amount: int = 1) -> int:
        """Adds an amount below 2**32, and returns the new value in this datacenter."""
        element = await self._key.result_of(pb.Operation(grow=amount))
        return int(element.value)

    async def get(self) -> int:
        element = await self._key.find(pb.KEY_KIND_G_COUNTER)
        return 0 if element is None else int(element.value)


class Register(_Handle):
    """Keeps all concurrently assigned values."""

    async def set(self, value: Data) -> None:
        """Replaces the values that this datacenter has seen."""
        await self._key.apply([pb.Operation(assign=_encode(value))])

    async def get(self) -> list[bytes]:
        first = pb.ReadKeyRequest.Members(kind=pb.KEY_KIND_MV_REGISTER)
        found = await self._key.read(pb.ReadKeyRequest(members=first), first.kind)
        return [value for it in found.elements for value in it.element.versions.values]


class Flag(_Handle):
    """A boolean. Of concurrent updates, true wins."""

    async def set(self, on: bool) -> None:
        await self._key.apply([pb.Operation(switch=on)])

    async def get(self) -> bool:
        return await self._key.find(pb.KEY_KIND_FLAG) is not None


class _Members(_Handle):
    _KIND: ClassVar[pb.KeyKind]

    async def members(self) -> set[bytes]:
        elements = await self._key.elements(pb.KEY_KIND_SET, pb.KEY_KIND_G_SET)
        return {it.element.member for it in elements}

    async def contains(self, member: Data) -> bool:
        return await self._key.find(self._KIND, member) is not None

    async def count(self) -> int:
        return await self._key.count(self._KIND)


class Set(_Members):
    """A set in which an addition wins over a concurrent removal."""

    _KIND = pb.KEY_KIND_SET

    async def add(self, *members: Data) -> int:
        """Returns how many members were new."""
        return _new(await self._key.apply(pb.Operation(insert=_encode(it)) for it in members))

    async def remove(self, *members: Data) -> int:
        """Returns how many members existed."""
        return _existed(await self._key.apply(pb.Operation(remove=_encode(it)) for it in members))

    async def pop(self, count: int = 1) -> set[bytes]:
        """Removes and returns up to `count` random members, at most 1,000."""
        return {it.member for it in await self._key.pop(self._KIND, pb.Pop.END_RANDOM, count)}


class GrowOnlySet(_Members):
    """A set without removals."""

    _KIND = pb.KEY_KIND_G_SET

    async def add(self, *members: Data) -> int:
        """Returns how many members were new."""
        operations = (pb.Operation(insert_for_good=_encode(it)) for it in members)
        return _new(await self._key.apply(operations))


class SortedSet(_Handle):
    """Members with scores. In a map field it has no `range` or `pop`."""

    async def add(self, scores: Mapping[Name, float]) -> int:
        """Sets scores. Returns how many members were new."""
        operations = (pb.Operation(score=_scored(*it)) for it in scores.items())
        return _new(await self._key.apply(operations))

    async def increment(self, member: Data, amount: float = 1) -> float:
        """Returns the new score."""
        operation = pb.Operation()
        # The field's name is a Python keyword.
        getattr(operation, "raise").CopyFrom(_scored(member, amount))
        element = await self._key.result_of(operation)
        return element.scored.score

    async def remove(self, *members: Data) -> int:
        """Returns how many members existed."""
        return _existed(await self._key.apply(pb.Operation(unscore=_encode(it)) for it in members))

    async def pop(self, count: int = 1, *, highest: bool = False) -> list[tuple[bytes, float]]:
        """Removes and returns the `count` lowest or highest members, at most 1,000."""
        end = pb.Pop.END_HIGHEST if highest else pb.Pop.END_LOWEST
        return [_pair(it) for it in await self._key.pop(pb.KEY_KIND_SORTED_SET, end, count)]

    async def score(self, member: Data) -> float | None:
        element = await self._key.find(pb.KEY_KIND_SORTED_SET, member)
        return None if element is None else element.scored.score

    async def scores(self) -> dict[bytes, float]:
        """All members, in byte order."""
        return dict(_pair(it.element) for it in await self._key.elements(pb.KEY_KIND_SORTED_SET))

    async def range(
        self,
        *,
        min: float | None = None,
        max: float | None = None,
        reverse: bool = False,
        offset: int = 0,
        limit: int | None = None,
    ) -> list[tuple[bytes, float]]:
        """Members in the order of scores. Bounds are inclusive, and `limit` is at most 1,000.

        Without a limit, the whole range is fetched page by page.
        """
        count = PAGE_ELEMENTS if limit is None else limit
        selection = pb.Selection(
            kind=pb.KEY_KIND_SORTED_SET, reversed=reverse, skip=offset, count=count
        )
        if min is not None or max is not None:
            selection.scores.CopyFrom(pb.Selection.ScoreRange(min=min, max=max))
        members: list[tuple[bytes, float]] = []
        while True:
            found = await self._key.read(pb.ReadKeyRequest(selected=selection), selection.kind)
            members.extend(_pair(it.element) for it in found.elements)
            if limit is not None or len(found.elements) < count:
                return members
            selection.skip += count

    async def count(self) -> int:
        return await self._key.count(pb.KEY_KIND_SORTED_SET)


class Map(_Handle):
    """Named fields. The handles of other types reach a field through `field=`."""

    async def set(self, values: Mapping[Name, Data]) -> int:
        """Returns how many fields were new."""
        operations = ((name, pb.Operation(set=_encode(it))) for name, it in values.items())
        return _new(await self._change(operations))

    async def remove(self, *fields: Data) -> int:
        """Removes fields of any type. Returns how many existed."""
        return _existed(await self._change((it, pb.Operation(clear=True)) for it in fields))

    async def get(self, field: Data) -> bytes | None:
        """The string or number in a field."""
        element = await replace(self._key, field=_encode(field)).find(pb.KEY_KIND_VALUE)
        return None if element is None else element.value

    async def fields(self) -> dict[bytes, bytes | None]:
        """All fields, with None for those that hold neither a string nor a number."""
        return {
            it.field: it.element.value if it.element.HasField("value") else None
            for it in await self._key.elements(pb.KEY_KIND_MAP)
        }

    async def count(self) -> int:
        return await self._key.count(pb.KEY_KIND_MAP)

    async def _change(
        self, operations: Iterable[tuple[Data, pb.Operation]]
    ) -> Iterable[pb.StepResult]:
        steps = [pb.Step(field=_encode(name), operation=it) for name, it in operations]
        return await self._key.change(pb.ChangeRequest(kind=pb.KEY_KIND_MAP, steps=steps))


class HyperLogLog(_Handle):
    """Counts distinct items, with a standard error of 0.81%."""

    async def add(self, *items: Data) -> None:
        await self._key.apply(pb.Operation(observe=_encode(it)) for it in items)

    async def estimate(self) -> int:
        rows = await self._key.elements(pb.KEY_KIND_HYPER_LOG_LOG)
        return _hyperloglog.estimate(it.element.registers for it in rows)


def _new(steps: Iterable[pb.StepResult]) -> int:
    return sum(not it.existed for it in steps)


def _existed(steps: Iterable[pb.StepResult]) -> int:
    return sum(it.existed for it in steps)


def _scored(member: Data, score: float) -> pb.ScoredMember:
    if math.isnan(score):
        raise ValueError("a score cannot be NaN")
    return pb.ScoredMember(member=_encode(member), score=score)


def _pair(element: pb.Element) -> tuple[bytes, float]:
    return element.scored.member, element.scored.score
