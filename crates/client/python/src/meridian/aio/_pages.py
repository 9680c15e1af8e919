"""Follows the cursors of a paged read."""

import sys
from collections.abc import AsyncIterator

from meridian import _async_io as io
from meridian.values import Page


async def entries[Entry](
    read: io.Function[int, bytes | None, Page[Entry]], limit: int | None, page_rows: int
) -> AsyncIterator[Entry]:
    """Up to `limit` entries. `read` takes the size and the cursor of a page."""
    left, cursor = sys.maxsize if limit is None else limit, None
    if left < 0:
        raise ValueError("limit cannot be negative")
    while left > 0:
        page = await read(min(left, page_rows), cursor)
        for entry in page.items:
            yield entry
        if page.next is None:
            return
        left, cursor = left - len(page.items), page.next
