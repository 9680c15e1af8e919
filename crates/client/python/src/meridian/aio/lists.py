"""Lists in typed tables."""

from dataclasses import dataclass
from typing import Literal

from meridian._repeat import Repeat
from meridian._write_id import new_write_id
from meridian.aio._key import Key
from meridian.v1.lists_pb2 import (
    LIST_SIDE_LEFT,
    LIST_SIDE_RIGHT,
    ListCommand,
    ListRequest,
    ListResponse,
    ListSide,
)
from meridian.values import Data, _encode

Side = Literal["left", "right"]


@dataclass(frozen=True)
class List:
    """A list. An index counts from 0 at the left, or from -1 at the right."""

    _key: Key

    async def push(self, *values: Data, side: Side = "right") -> int:
        """Adds each value in turn. Returns the new length."""
        if not values:
            return await self.count()
        push = ListCommand.Push(side=_side(side), values=map(_encode, values))
        return (await self._run(ListCommand(push=push))).length

    async def pop(self, count: int = 1, *, side: Side = "left") -> list[bytes]:
        """Removes and returns up to `count` elements."""
        pop = ListCommand.Pop(side=_side(side), count=count)
        return list((await self._run(ListCommand(pop=pop))).values)

    async def move(
        self, destination: Data, *, side: Side = "left", to: Side = "right"
    ) -> bytes | None:
        """Moves one element to a list of the same table, and returns it."""
        move = ListCommand.Move(destination=_encode(destination), to=_side(to))
        _start_at(move, side)
        return next(iter((await self._run(ListCommand(move=move))).values), None)

    async def set(self, index: int, value: Data) -> bool:
        """Replaces an element. Returns false if there is none at the index."""
        change = ListCommand.Set(index=index, value=_encode(value))
        return (await self._run(ListCommand(set=change))).changed > 0

    async def insert(self, pivot: Data, value: Data, *, side: Side = "right") -> bool:
        """Adds a value beside the first `pivot`. Returns false if there is none."""
        insert = ListCommand.Insert(side=_side(side), pivot=_encode(pivot), value=_encode(value))
        return (await self._run(ListCommand(insert=insert))).changed > 0

    async def remove(self, value: Data, *, count: int | None = None, side: Side = "left") -> int:
        """Removes all matches, or the first `count` from one side. Returns how many."""
        if count is not None and count < 1:
            raise ValueError("count must be at least 1, or None for all")
        remove = ListCommand.Remove(value=_encode(value), count=count)
        _start_at(remove, side)
        return (await self._run(ListCommand(remove=remove))).changed

    async def trim(self, start: int, stop: int) -> int:
        """Keeps the elements from `start` to `stop`, inclusive. Returns the new length."""
        return (await self._run(ListCommand(trim=ListCommand.Range(start=start, stop=stop)))).length

    async def range(self, start: int = 0, stop: int = -1) -> list[bytes]:
        """The elements from `start` to `stop`, inclusive."""
        command = ListCommand(range=ListCommand.Range(start=start, stop=stop))
        return list((await self._run(command, writes=False)).values)

    async def find(self, value: Data, *, side: Side = "left") -> int | None:
        """The index of the first match from one side."""
        find = ListCommand.Find(value=_encode(value), count=1)
        _start_at(find, side)
        return next(iter((await self._run(ListCommand(find=find), writes=False)).indexes), None)

    async def count(self) -> int:
        return (await self._run(ListCommand(length=ListCommand.Length()), writes=False)).length

    async def _run(self, command: ListCommand, *, writes: bool = True) -> ListResponse:
        key = self._key
        command.key = key.name
        request = ListRequest(table=key.table, command=command, consistency=key.consistency.value)
        if not writes:
            return await self._send(request, Repeat.ANYWHERE, writes=False)
        request.write_id = new_write_id()
        return await self._send(request, Repeat.by_write_id(request.consistency))

    async def _send(
        self, request: ListRequest, repeat: Repeat, *, writes: bool = True
    ) -> ListResponse:
        key = self._key
        return await key.caller.call(
            "Lists/Run",
            request,
            ListResponse,
            table=key.table,
            key=key.name,
            writes=writes,
            repeat=repeat,
        )


def _side(side: Side) -> ListSide:
    if side not in ("left", "right"):
        raise ValueError(f"invalid side {side!r}; use 'left' or 'right'")
    return LIST_SIDE_LEFT if side == "left" else LIST_SIDE_RIGHT


def _start_at(
    command: ListCommand.Move | ListCommand.Remove | ListCommand.Find, side: Side
) -> None:
    # The field's name is a Python keyword.
    setattr(command, "from", _side(side))
