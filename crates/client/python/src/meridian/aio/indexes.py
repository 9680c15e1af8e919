"""Secondary indexes on fields of JSON values."""

import dataclasses
import json
import time
from collections.abc import AsyncIterator
from typing import TypedDict, Unpack

from meridian import _async_io as io
from meridian._repeat import Repeat
from meridian.aio._attempts import PAUSE_SECONDS
from meridian.aio._caller import Caller
from meridian.aio._pages import entries
from meridian.errors import InvalidRequestError, RequestTimeoutError
from meridian.v1 import operations_pb2 as admin
from meridian.v1.indexes_pb2 import IndexMatch, QueryIndexRequest, QueryIndexResponse
from meridian.values import Consistency, IndexStatus, Page, Row, _values

_MAX_PAUSE_SECONDS = 1.0

Scalar = str | int | float | bool
# Several values are for the leading fields of an index on several.
Bound = Scalar | tuple[Scalar, ...] | list[Scalar]


class Bounds(TypedDict, total=False):
    """What the field must be: equal to `eq`, or within the other bounds."""

    eq: Bound
    gt: Bound
    gte: Bound
    lt: Bound
    lte: Bound


@dataclasses.dataclass(frozen=True)
class Index:
    """A handle for an index of a table."""

    _caller: Caller = dataclasses.field(repr=False)
    table: str
    consistency: Consistency
    name: str

    async def create(self, field: str, *, if_not_exists: bool = False) -> bool:
        """Starts to index a field, such as `address.city`. Returns whether the index is new."""
        request = admin.CreateIndexRequest(
            table=self.table, name=self.name, field=field, if_not_exists=if_not_exists
        )
        done = await self._caller.call(
            "Operations/CreateIndex",
            request,
            admin.SchemaChanged,
            writes=True,
            repeat=Repeat.ANYWHERE if if_not_exists else Repeat.NEVER,
        )
        return done.changed

    async def drop(self, *, if_exists: bool = False) -> bool:
        """Returns whether the index existed."""
        request = admin.DropIndexRequest(table=self.table, name=self.name, if_exists=if_exists)
        done = await self._caller.call(
            "Operations/DropIndex",
            request,
            admin.SchemaChanged,
            writes=True,
            repeat=Repeat.ANYWHERE if if_exists else Repeat.NEVER,
        )
        return done.changed

    async def wait(self, timeout: float = 600.0) -> IndexStatus:
        """Waits up to `timeout` seconds until every reachable node has built the index."""
        deadline, pause = time.monotonic() + timeout, PAUSE_SECONDS
        while True:
            listed = await list_indexes(self._caller, self.table)
            status = next((it for it in listed if it.name == self.name), None)
            if status is None:
                raise InvalidRequestError(f"{self.table} has no index {self.name!r}")
            if status.ready:
                return status
            if time.monotonic() + pause > deadline:
                why = f"index {self.name!r} is {status.percent}% built; the build continues"
                raise RequestTimeoutError(why, retryable=True)
            await io.sleep(pause)
            pause = min(2 * pause, _MAX_PAUSE_SECONDS)

    async def page(
        self, *, limit: int = 100, cursor: bytes | None = None, **bounds: Unpack[Bounds]
    ) -> Page[Row]:
        """One page of the matching rows. Pass its `next` as `cursor`, with the same bounds."""
        if limit < 1:
            raise ValueError("a page needs a positive size")
        request = QueryIndexRequest(
            table=self.table,
            index=self.name,
            consistency=self.consistency.value,
            limit=limit,
            cursor=cursor,
            with_context=True,
        )
        for name, bound in bounds.items():
            if name not in Bounds.__annotations__:
                raise TypeError(f"unknown bound {name!r}; use eq, gt, gte, lt or lte")
            # Taking None for no bound would turn the lookup of a missing value into a full scan.
            parts = bound if isinstance(bound, tuple | list) else [bound]
            if not all(isinstance(part, Scalar) for part in parts):
                raise TypeError(f"{name} must be a string, number or boolean, or a tuple of them")
            setattr(request, name, json.dumps(bound, allow_nan=False))
        page = await self._caller.call("Indexes/Query", request, QueryIndexResponse)
        rows = map(_match, page.matches)
        return Page(tuple(rows), page.next if page.HasField("next") else None)

    def query(
        self, *, limit: int | None = None, page_rows: int = 100, **bounds: Unpack[Bounds]
    ) -> AsyncIterator[Row]:
        """All matching rows, or the first `limit`, fetched page by page."""

        async def page(size: int, cursor: bytes | None) -> Page[Row]:
            return await self.page(limit=size, cursor=cursor, **bounds)

        return entries(page, limit, page_rows)


def _match(found: IndexMatch) -> Row:
    sort_key = found.sort_key if found.HasField("sort_key") else None
    values, context = _values(found.values), found.context or None
    return Row(found.key, values, context, sort_key=sort_key, version=found.version or None)


async def list_indexes(caller: Caller, table: str) -> list[IndexStatus]:
    request = admin.ListIndexesRequest(table=table)
    found = await caller.call("Operations/ListIndexes", request, admin.ListIndexesResponse)
    down = tuple(found.unreachable)
    return [
        IndexStatus(it.name, it.field, it.ready, it.percent, tuple(it.building), it.not_json, down)
        for it in found.indexes
    ]
