"""Prints this process's CPU time for a put and for a get, in microseconds.

Usage: clients.py blocking|asyncio sdk|redis ADDRESSES TABLE CLIENTS REQUESTS_EACH KEYS VALUE_BYTES
"""

import asyncio
import random
import sys
import time
from collections.abc import Callable
from typing import Any

import redis
import redis.asyncio

import meridian

API, LIBRARY, ADDRESSES, TABLE = sys.argv[1:5]
CLIENTS, EACH, KEYS, VALUE_BYTES = map(int, sys.argv[5:])
IS_ASYNC = API == "asyncio"


async def cost(request: Callable[[str], Any]) -> float:
    async def client() -> None:
        for _ in range(EACH):
            result = request(f"key:{random.randrange(KEYS)}")
            if IS_ASYNC:
                await result

    start = time.process_time()
    await asyncio.gather(*(client() for _ in range(CLIENTS)))
    return (time.process_time() - start) * 1e6 / (CLIENTS * EACH)


async def main() -> None:
    client: Any
    if LIBRARY == "sdk":
        client = (meridian.aio if IS_ASYNC else meridian).Client(ADDRESSES.split(","))
        table = client.table(TABLE)
        put, get, close = table.put, table.get, client.close
    else:
        host, port = ADDRESSES.rsplit(":", 1)
        # redis-py passes `db` to SELECT, which also takes the name of a table.
        options: dict[str, Any] = {"host": host, "port": int(port), "db": TABLE}
        client = (redis.asyncio if IS_ASYNC else redis).Redis(**options)
        put, get, close = client.set, client.get, client.aclose if IS_ASYNC else client.close
    value = random.randbytes(VALUE_BYTES)
    await cost(get)  # Opens the connections.
    print(await cost(lambda key: put(key, value)), await cost(get))
    closing = close()
    if IS_ASYNC:
        await closing


asyncio.run(main())
