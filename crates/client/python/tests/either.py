"""Lets one test drive the blocking client or the asyncio client."""

import inspect
from collections.abc import AsyncIterable, AsyncIterator
from typing import Any


async def done(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


async def each(items: Any) -> AsyncIterator[Any]:
    if isinstance(items, AsyncIterable):
        async for item in items:
            yield item
    else:
        for item in items:
            yield item
