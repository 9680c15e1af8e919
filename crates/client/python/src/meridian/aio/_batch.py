"""Sends an atomic batch."""

from collections.abc import Sequence

from meridian._repeat import Repeat
from meridian._write_id import new_write_id
from meridian.aio._caller import Caller
from meridian.aio.bounded import _REFUSALS
from meridian.batches import BatchStep, _step
from meridian.items import BatchResult
from meridian.v1 import client_pb2 as pb
from meridian.v1.batches_pb2 import CommitBatchRequest, CommitBatchResponse
from meridian.values import Consistency, Delete, Put, _write


async def commit(
    caller: Caller, table: str, level: Consistency, steps: Sequence[BatchStep], *, local: bool
) -> BatchResult:
    plain = [it for it in steps if isinstance(it, Put | Delete)]
    if len(plain) == len(steps):
        await _write_keys(caller, table, level, plain)
        return BatchResult(applied=True, failed=())
    request = CommitBatchRequest(
        steps=[_step(it, table) for it in steps],
        consistency=level.value,
        write_id=new_write_id(),
        local=local,
    )
    done = await caller.call(
        "Batches/Commit",
        request,
        CommitBatchResponse,
        table=table,
        key=request.steps[0].key,
        writes=True,
        repeat=Repeat.by_write_id(request.consistency),
    )
    return BatchResult(done.applied, tuple(done.failed), _REFUSALS[done.refusal])


async def _write_keys(
    caller: Caller, table: str, level: Consistency, writes: Sequence[Put | Delete]
) -> None:
    """This request is repeatable at every level."""
    items = [pb.TableWrite(item=_write(it), table=it.table or table) for it in writes]
    if items:
        await caller.call(
            "Kv/AtomicBatch",
            pb.AtomicBatchRequest(writes=items, consistency=level.value),
            pb.BatchResponse,
            table=table,
            key=items[0].item.key,
            writes=True,
            repeat=Repeat.IN_DATACENTER,
        )
