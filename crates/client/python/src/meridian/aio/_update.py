"""Read-modify-write of one key (ADR 0057)."""

import contextlib
import random
import time
from collections.abc import Callable

from meridian import _async_io as io
from meridian._repeat import Repeat
from meridian._write_id import new_write_id
from meridian.aio._attempts import PAUSE_SECONDS
from meridian.aio._caller import Caller
from meridian.errors import ConflictError, SiblingsError
from meridian.v1 import client_pb2 as pb
from meridian.v1.conditional_pb2 import PutIfRequest, VersionsResponse
from meridian.values import Action, Data, _encode

_MAX_PAUSE_SECONDS = 0.25


async def update(
    caller: Caller, get: pb.GetRequest, change: Callable[[list[bytes]], Data | Action]
) -> bytes | Action:
    deadline, pause = time.monotonic() + caller.router.policy.timeout, PAUSE_SECONDS
    while True:
        read = await caller.call(
            "Conditional/GetVersions", get, VersionsResponse, table=get.table, key=get.key
        )
        result = change([it.value for it in read.result.values])
        if result is Action.KEEP or (result is Action.DELETE and not read.versions):
            return result
        value = None if result is Action.DELETE else _encode(result)
        if await _replace(caller, get, read, value):
            return Action.DELETE if value is None else value
        jittered = random.uniform(0, pause)
        if time.monotonic() + jittered >= deadline:
            raise ConflictError("other writers kept changing the key", retryable=True)
        await io.sleep(jittered)
        pause = min(2 * pause, _MAX_PAUSE_SECONDS)


async def _replace(
    caller: Caller, get: pb.GetRequest, read: VersionsResponse, value: bytes | None
) -> bool:
    """Returns false if the key has changed and nothing was written."""
    item = pb.Write(key=get.key, value=value, write_id=new_write_id())
    put = pb.PutRequest(table=get.table, item=item, consistency=get.consistency)
    request, values = PutIfRequest(put=put), read.result.values
    if not values:
        request.if_none_match.any = True
        return await _put_once(caller, request)
    request.if_match.versions.extend(read.versions)
    expiry = request.put.item.expiry
    if len(values) == 1:
        expiry.kind = pb.Expiry.KIND_KEEP
        # A merge function can show several stored values as one.
        with contextlib.suppress(SiblingsError):
            return await _put_once(caller, request)
    if all(it.HasField("expires_ms") for it in values):
        expiry.kind, expiry.millis = pb.Expiry.KIND_AT, max(it.expires_ms for it in values)
    else:
        expiry.kind = pb.Expiry.KIND_NEVER
    return await _put_once(caller, request)


async def _put_once(caller: Caller, request: PutIfRequest) -> bool:
    """Returns false only if no attempt can have taken effect."""
    done = await caller.call(
        "Conditional/PutIf",
        request,
        pb.WriteResponse,
        table=request.put.table,
        key=request.put.item.key,
        writes=True,
        repeat=Repeat.by_write_id(request.put.consistency),
    )
    return done.applied
