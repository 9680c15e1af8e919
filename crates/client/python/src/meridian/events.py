"""What a watch delivers."""

from dataclasses import dataclass

from meridian.merge_fault import MergeFault
from meridian.v1.client_pb2 import ReadKeyResponse
from meridian.v1.watch_pb2 import KeyChange
from meridian.values import Value, _values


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


@dataclass(frozen=True)
class Checkpoint:
    """A position from which `Table.watch` can resume, on any node."""

    cursor: bytes
    initial_done: bool
    """False until all existing keys that `initial` asked for have been delivered."""


def _change(change: KeyChange) -> Change:
    typed = change.typed if change.HasField("typed") else None
    fault = None
    if change.HasField("merge_fault"):
        fault = MergeFault(change.merge_fault.function, change.merge_fault.reason, change.key)
    values = _values(change.plain.values)
    return Change(change.key, change.HasField("deleted"), values, typed, fault)
