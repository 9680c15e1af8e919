"""The arguments and results of calls on a table with sort keys."""

from dataclasses import KW_ONLY, dataclass

from meridian.sort_keys import SortKey, _has_rounded_time, encode
from meridian.v1 import client_pb2
from meridian.v1 import items_pb2 as pb
from meridian.values import Data, Refusal, Row, Value, _after, _encode, _values


@dataclass(frozen=True)
class Item:
    """A sort key with its value, or several siblings."""

    sort_key: bytes
    """`meridian.sort_keys.decode` turns it back into a tuple."""
    values: tuple[Value, ...]
    version: str
    """For `if_version`. It changes whenever the values do."""
    context: bytes | None
    """A write with this causal context replaces exactly these values."""

    @property
    def value(self) -> bytes | None:
        """The only value. Raises `SiblingsError` if siblings differ."""
        return Row(self.sort_key, self.values).value


@dataclass(frozen=True)
class _Conditional:
    sort_key: SortKey
    _: KW_ONLY
    if_absent: bool = False
    if_present: bool = False
    if_version: str | None = None


@dataclass(frozen=True)
class CheckItem(_Conditional):
    """A condition of a batch on an item that it does not write."""


@dataclass(frozen=True)
class PutItem(_Conditional):
    """A write in a batch, with the arguments of `Partition.put`."""

    value: Data
    _: KW_ONLY
    context: bytes | None = None
    ttl: float | None = None


@dataclass(frozen=True)
class TouchItem(_Conditional):
    """A change of expiry in a batch, with the arguments of `Partition.touch`."""

    ttl: float | None


@dataclass(frozen=True, kw_only=True)
class DeleteItem(_Conditional):
    """A delete in a batch, with the arguments of `Partition.delete`."""

    context: bytes | None = None


@dataclass(frozen=True, kw_only=True)
class DeleteRange:
    """A delete in a batch, with the arguments of `Partition.delete_range`."""

    start: SortKey = b""
    end: SortKey | None = None
    prefix: SortKey = b""


ItemWrite = PutItem | DeleteItem | DeleteRange | CheckItem | TouchItem


@dataclass(frozen=True)
class BatchResult:
    """Whether a batch was applied, which is also its truth value."""

    applied: bool
    failed: tuple[int, ...]
    """The positions of the writes whose conditions did not hold, and of refused decrements."""
    refusal: Refusal | None = None
    """Why a decrement of `Table.atomic_batch` was refused."""

    def __bool__(self) -> bool:
        return self.applied


def _item(item: pb.Item) -> Item:
    context = item.context if item.HasField("context") else None
    return Item(item.sort_key, _values(item.values), item.version, context)


def _range(start: SortKey, end: SortKey | None, prefix: SortKey) -> pb.SortKeyRange:
    ends = [] if end is None else [encode(end)]
    if isinstance(prefix, tuple) and prefix:
        # Otherwise ("a",) would match ("a\0b",), whose zero byte is escaped as 00 ff.
        ends.append(encode(prefix) + b"\xff")
    return pb.SortKeyRange(start=encode(start), end=min(ends, default=None), prefix=encode(prefix))


def _typed(bound: SortKey | None) -> bytes:
    """The bound whose type a node checks. Bytes can stand for any type."""
    return b"" if bound is None or isinstance(bound, bytes) else encode(bound)


def _item_write(write: ItemWrite) -> pb.ItemWrite:
    if isinstance(write, DeleteRange):
        bounds = _range(write.start, write.end, write.prefix)
        bounds.typed_start, bounds.typed_end = _typed(write.start), _typed(write.end)
        return pb.ItemWrite(delete_range=bounds)
    if isinstance(write, PutItem):
        expiry = None if write.ttl is None else _after(write.ttl)
        message = pb.ItemWrite(put=_encode(write.value), expiry=expiry, context=write.context)
    elif isinstance(write, DeleteItem):
        message = pb.ItemWrite(delete=True, context=write.context)
    elif isinstance(write, TouchItem):
        expiry = None if write.ttl is None else _after(write.ttl)
        message = pb.ItemWrite(touch=True, expiry=expiry)
    elif isinstance(write, CheckItem):
        message = pb.ItemWrite()
    else:
        raise TypeError(f"expected the write of an item, not {type(write).__name__}")
    message.MergeFrom(pb.ItemWrite(sort_key=encode(write.sort_key), if_version=write.if_version))
    message.rounded_time = _has_rounded_time(write.sort_key)
    if write.if_absent and write.if_present:
        raise ValueError("give if_absent or if_present, not both")
    if write.if_absent:
        message.condition = client_pb2.CONDITION_ABSENT
    if write.if_present:
        message.condition = client_pb2.CONDITION_PRESENT
    return message
