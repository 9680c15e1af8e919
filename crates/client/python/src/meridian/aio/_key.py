"""The requests that all data types are built on."""

import dataclasses
from collections.abc import Iterable, Sequence

from meridian._repeat import Repeat
from meridian._write_id import new_write_id
from meridian.aio._caller import Caller
from meridian.errors import WrongTypeError
from meridian.v1 import client_pb2 as pb
from meridian.values import Consistency, Data, _encode

PAGE_ELEMENTS = 1000


@dataclasses.dataclass(frozen=True)
class Key:
    """A key of a typed table, or a field of its map."""

    caller: Caller = dataclasses.field(repr=False)
    table: str
    consistency: Consistency
    name: bytes
    field: bytes | None

    async def apply(
        self, operations: Iterable[pb.Operation], shows: pb.Shows = pb.SHOWS_NOTHING
    ) -> Sequence[pb.StepResult]:
        steps = [pb.Step(field=self.field, operation=it) for it in operations]
        return await self.change(pb.ChangeRequest(steps=steps, shows=shows))

    async def result_of(self, operation: pb.Operation) -> pb.Element:
        steps = await self.apply([operation], pb.SHOWS_AFTER)
        return steps[0].element

    async def pop(self, kind: pb.KeyKind, end: pb.Pop.End, count: int) -> list[pb.Element]:
        if self.field is not None:
            raise ValueError("cannot pop from a map field")
        steps = await self.change(pb.ChangeRequest(kind=kind, pop=pb.Pop(end=end, count=count)))
        return [it.element for it in steps]

    async def change(self, request: pb.ChangeRequest) -> Sequence[pb.StepResult]:
        if not (request.steps or request.HasField("pop")):
            return []
        request.MergeFrom(
            pb.ChangeRequest(
                table=self.table,
                key=self.name,
                consistency=self.consistency.value,
                write_id=new_write_id(),
            )
        )
        done = await self.caller.call(
            "Kv/Change",
            request,
            pb.ChangeResponse,
            table=self.table,
            key=self.name,
            writes=True,
            repeat=Repeat.by_write_id(request.consistency),
        )
        return done.steps

    async def read(self, request: pb.ReadKeyRequest, *kinds: pb.KeyKind) -> pb.ReadKeyResponse:
        """Raises unless the key is missing or has one of `kinds`."""
        request.MergeFrom(
            pb.ReadKeyRequest(
                table=self.table,
                key=self.name,
                field=self.field,
                consistency=self.consistency.value,
            )
        )
        found = await self.caller.call(
            "Kv/ReadKey", request, pb.ReadKeyResponse, table=self.table, key=self.name
        )
        if found.kind not in (pb.KEY_KIND_UNSPECIFIED, *kinds):
            raise wrong_type(kinds[0])
        return found

    async def find(self, kind: pb.KeyKind, *names: Data) -> pb.Element | None:
        """The named member, or the element of a type that has only one."""
        members = pb.ReadKeyRequest.Members(kind=kind, names=map(_encode, names))
        found = await self.read(pb.ReadKeyRequest(members=members), kind)
        return found.elements[0].element if found.elements else None

    async def count(self, kind: pb.KeyKind) -> int:
        found = await self.read(pb.ReadKeyRequest(count=True), kind)
        return found.count

    async def elements(self, *kinds: pb.KeyKind) -> list[pb.KeyElement]:
        request = pb.ReadKeyRequest(page=pb.ReadKeyRequest.ElementPage(limit=PAGE_ELEMENTS))
        elements: list[pb.KeyElement] = []
        while True:
            page = await self.read(request, *kinds)
            elements.extend(page.elements)
            if not page.HasField("next"):
                return elements
            request.page.after = page.next


def wrong_type(expected: pb.KeyKind) -> WrongTypeError:
    name = pb.KeyKind.Name(expected).removeprefix("KEY_KIND_").lower()
    return WrongTypeError(f"the key does not hold a {name}", code="MER-1010")
