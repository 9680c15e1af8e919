"""Reads and writes of one partition of a table with sort keys."""

from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass

from meridian._repeat import Repeat
from meridian._write_id import new_write_id
from meridian.aio._key import Key
from meridian.aio._pages import entries
from meridian.items import (
    BatchResult,
    DeleteItem,
    DeleteRange,
    Item,
    ItemWrite,
    PutItem,
    TouchItem,
    _item,
    _item_write,
    _range,
)
from meridian.sort_keys import SortKey, encode
from meridian.v1 import items_pb2 as pb
from meridian.values import Data, Page


@dataclass(frozen=True)
class Partition:
    """The items that share a partition key.

    A range has the sort keys from `start`, before `end` and with `prefix`, in either direction.
    """

    _key: Key

    async def get(self, sort_key: SortKey) -> Item | None:
        page = await self._read(pb.ReadItemsRequest(range=pb.SortKeyRange(equals=encode(sort_key))))
        return page.items[0] if page.items else None

    async def get_many(self, sort_keys: Iterable[SortKey]) -> list[Item]:
        """Reads several items. Returns those that exist, in the order of their sort keys."""
        if isinstance(sort_keys, str | bytes):
            raise TypeError("expected several sort keys, not one")
        wanted = set(map(encode, sort_keys))
        if not wanted:
            return []
        pages = self._pages(pb.ReadItemsRequest(sort_keys=wanted))
        return [_item(it) async for page in pages for it in page.items]

    async def count(
        self, *, start: SortKey = b"", end: SortKey | None = None, prefix: SortKey = b""
    ) -> int:
        """The number of items in a range, by default in the whole partition."""
        request = pb.ReadItemsRequest(range=_range(start, end, prefix), count_only=True)
        return sum([page.count async for page in self._pages(request)])

    async def put(
        self,
        sort_key: SortKey,
        value: Data,
        *,
        context: bytes | None = None,
        ttl: float | None = None,
        if_absent: bool = False,
        if_present: bool = False,
        if_version: str | None = None,
    ) -> bool:
        """Writes an item, to expire after `ttl` seconds. Returns false if a condition fails.

        In a siblings table, a put with neither `context` nor `if_version` adds a sibling.
        """
        write = PutItem(
            sort_key,
            value,
            context=context,
            ttl=ttl,
            if_absent=if_absent,
            if_present=if_present,
            if_version=if_version,
        )
        return bool(await self.batch([write]))

    async def delete(
        self,
        sort_key: SortKey,
        *,
        context: bytes | None = None,
        if_present: bool = False,
        if_version: str | None = None,
    ) -> bool:
        """Deletes the values that `context` covers, or else all. The result is that of `put`."""
        write = DeleteItem(sort_key, context=context, if_present=if_present, if_version=if_version)
        return bool(await self.batch([write]))

    async def touch(self, sort_key: SortKey, ttl: float | None) -> bool:
        """Expires an item after `ttl` seconds, or never. Returns whether it exists."""
        return bool(await self.batch([TouchItem(sort_key, ttl, if_present=True)]))

    async def delete_range(
        self, *, start: SortKey = b"", end: SortKey | None = None, prefix: SortKey = b""
    ) -> None:
        """Deletes a range, by default the whole partition. Concurrently written items remain."""
        await self.batch([DeleteRange(start=start, end=end, prefix=prefix)])

    async def batch(self, writes: Iterable[ItemWrite]) -> BatchResult:
        """Checks all conditions, and then applies all writes in order, or none."""
        key = self._key
        request = pb.WriteItemsRequest(
            table=key.table,
            partition=key.name,
            consistency=key.consistency.value,
            writes=[_item_write(it) for it in writes],
            write_id=new_write_id(),
        )
        if not request.writes:
            return BatchResult(applied=True, failed=())
        done = await key.caller.call(
            "Items/Write",
            request,
            pb.WriteItemsResponse,
            table=key.table,
            key=key.name,
            writes=True,
            repeat=Repeat.ANYWHERE
            if all(map(_is_plain, request.writes))
            else Repeat.by_write_id(request.consistency),
        )
        return BatchResult(done.applied, tuple(done.failed))

    async def page(
        self,
        *,
        start: SortKey = b"",
        end: SortKey | None = None,
        prefix: SortKey = b"",
        reverse: bool = False,
        limit: int = 100,
        cursor: bytes | None = None,
    ) -> Page[Item]:
        """One page of a range. Pass its `next` as `cursor`, with the same range and direction."""
        if limit < 1:
            raise ValueError("a page needs a positive size")
        bounds = _range(start, end, prefix)
        request = pb.ReadItemsRequest(range=bounds, reverse=reverse, limit=limit, cursor=cursor)
        return await self._read(request)

    def range(
        self,
        *,
        start: SortKey = b"",
        end: SortKey | None = None,
        prefix: SortKey = b"",
        reverse: bool = False,
        limit: int | None = None,
        page_rows: int = 100,
    ) -> AsyncIterator[Item]:
        """All items of a range, or the first `limit`, fetched page by page."""

        async def page(size: int, cursor: bytes | None) -> Page[Item]:
            return await self.page(
                start=start, end=end, prefix=prefix, reverse=reverse, limit=size, cursor=cursor
            )

        return entries(page, limit, page_rows)

    async def _read(self, request: pb.ReadItemsRequest) -> Page[Item]:
        page = await self._send(request)
        return Page(tuple(map(_item, page.items)), page.next if page.HasField("next") else None)

    async def _pages(self, request: pb.ReadItemsRequest) -> AsyncIterator[pb.ReadItemsResponse]:
        while True:
            yield (page := await self._send(request))
            if not page.HasField("next"):
                return
            request.cursor = page.next

    async def _send(self, request: pb.ReadItemsRequest) -> pb.ReadItemsResponse:
        key = self._key
        request.MergeFrom(
            pb.ReadItemsRequest(
                table=key.table,
                partition=key.name,
                consistency=key.consistency.value,
                with_context=True,
            )
        )
        return await key.caller.call(
            "Items/Read", request, pb.ReadItemsResponse, table=key.table, key=key.name
        )


def _is_plain(write: pb.ItemWrite) -> bool:
    # At a replica without the write id, a condition could fail on the first attempt's own write,
    # and a touch or the delete of a range would affect newer items too.
    depends = write.condition or write.HasField("if_version") or write.touch
    return not (depends or write.HasField("delete_range"))
