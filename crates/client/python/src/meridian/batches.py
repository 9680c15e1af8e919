"""The steps of an atomic batch besides `Put` and `Delete`."""

from dataclasses import KW_ONLY, dataclass

from meridian.items import ItemWrite, _item_write
from meridian.v1 import batches_pb2 as pb
from meridian.values import Data, Delete, Put, _after, _encode


@dataclass(frozen=True)
class InPartition:
    """A write of `Partition.batch` to the partition with this key."""

    key: Data
    write: ItemWrite
    _: KW_ONLY
    table: str | None = None
    """Another `keyspace.table` of the same keyspace."""


@dataclass(frozen=True)
class AddBounded:
    """Adds to a bounded counter, or takes from it if the amount is negative."""

    key: Data
    amount: int
    _: KW_ONLY
    table: str | None = None
    """Another `keyspace.table` of the same keyspace."""


BatchStep = Put | Delete | InPartition | AddBounded


def _step(step: BatchStep, table: str) -> pb.BatchStep:
    if isinstance(step, Put):
        expiry = None if step.ttl is None else _after(step.ttl)
        message = pb.BatchStep(put=_encode(step.value), expiry=expiry, context=step.context)
    elif isinstance(step, Delete):
        message = pb.BatchStep(delete=True, context=step.context)
    elif isinstance(step, InPartition):
        message = pb.BatchStep(item=_item_write(step.write))
    elif isinstance(step, AddBounded):
        message = pb.BatchStep(add=step.amount)
    else:
        kind = type(step).__name__
        raise TypeError(f"expected Put, Delete, InPartition or AddBounded, not {kind}")
    message.table, message.key = step.table or table, _encode(step.key)
    return message
