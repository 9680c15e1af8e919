"""What a watch delivers."""

from dataclasses import dataclass, replace
from typing import NamedTuple

from meridian.items import Item, _item
from meridian.merge_fault import MergeFault
from meridian.stream_entries import StreamEntry, _entries
from meridian.v1.client_pb2 import KEY_KIND_MV_REGISTER, ReadKeyResponse
from meridian.v1.items_pb2 import ReadItemsResponse
from meridian.v1.watch_pb2 import KeyChange
from meridian.values import Value, _values


class BoundedValue(NamedTuple):
    """A bounded counter in a watch."""

    value: int
    bound: int


@dataclass(frozen=True)
class Change:
    """The state of a key after one or more writes."""

    key: bytes
    deleted: bool
    values: tuple[Value, ...]
    """Its value or siblings, in a table that is not typed."""
    typed: ReadKeyResponse | None
    """Its first 1,000 elements, in a typed table."""
    merge_fault: MergeFault | None = None
    """Set if the table's merge function failed, so that `values` is the fallback."""
    items: tuple[Item, ...] = ()
    """The changed items of a partition. One without values was deleted or has expired."""
    bounded: BoundedValue | None = None
    """Set if the key is a bounded counter."""
    entries: tuple[StreamEntry, ...] | None = None
    """The changed entries, if the key is a Redis stream. One without fields was deleted."""
    reset: bool = False
    """The stream is delivered from its start, so its earlier entries must be dropped."""
    partial: bool = False
    """More changes of the partition or stream follow, which can belong to the same batch."""
    continued: bool = False
    """This continues the key's last partial event. Otherwise it replaces such events."""
    delta: bool = False
    """Merge the values into your copy of the key or items, instead of replacing it."""


@dataclass(frozen=True)
class Checkpoint:
    """A position from which `Table.watch` can resume, on any node."""

    cursor: bytes
    initial_done: bool
    """False until all existing keys that `initial` asked for have been delivered."""


def _change(change: KeyChange) -> Change:
    flags = change.typed.count
    return replace(
        _state(change),
        entries=_entries(change.typed),
        partial=bool(flags & 1),
        continued=bool(flags & 2),
        reset=bool(flags & 4),
        delta=bool(flags & 8) or change.plain.context == b"delta",
    )


def _state(change: KeyChange) -> Change:
    typed = change.typed if change.HasField("typed") else None
    fault = None
    if change.HasField("merge_fault"):
        fault = MergeFault(change.merge_fault.function, change.merge_fault.reason, change.key)
    if typed is not None and not typed.kind and typed.elements:
        items = ReadItemsResponse.FromString(typed.elements[0].element.value).items
        return Change(change.key, False, (), None, fault, items=tuple(map(_item, items)))
    values, bounded = _values(change.plain.values), _bounded(change.typed)
    return Change(change.key, change.HasField("deleted"), values, typed, fault, bounded=bounded)


def _bounded(typed: ReadKeyResponse) -> BoundedValue | None:
    fields = typed.elements[1:3]
    if typed.kind != KEY_KIND_MV_REGISTER or [it.field for it in fields] != [b"value", b"bound"]:
        return None
    return BoundedValue(*(int(it.element.value) for it in fields))
