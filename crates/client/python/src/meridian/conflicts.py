"""Keys and items with siblings, a failing merge or discarded values. See docs/conflicts.md."""

import dataclasses
from base64 import b64decode

from meridian.v1 import operations_pb2 as admin


@dataclasses.dataclass(frozen=True)
class ConflictVersion:
    """One of the competing writes. `value` is None for a delete, and has at most 64 KiB."""

    number: int
    datacenter: str
    written_ms: int | None
    value: bytes | None
    size: int
    difference: str
    name: str = ""
    """The version that a read returns with this value. Unlike the number, it is stable."""


@dataclasses.dataclass(frozen=True)
class Conflict:
    """`kind` is `siblings`, `merge_failed`, or `discarded` with the current version first."""

    id: str
    key: bytes
    sort_key: bytes | None
    kind: str
    reason: str
    versions: tuple[ConflictVersion, ...]


@dataclasses.dataclass(frozen=True)
class ConflictPage:
    """Any page can be empty. The counts are estimates since the nodes started."""

    conflicts: tuple[Conflict, ...]
    next: str | None
    concurrent_writes: int
    discarded_writes: int
    unreachable: tuple[str, ...]


def _version(it: admin.ConflictVersion) -> ConflictVersion:
    value = b64decode(it.value_base64) if it.HasField("value_base64") else None
    written = it.written_ms or None
    size, difference = it.value_bytes, it.difference
    return ConflictVersion(it.number, it.datacenter, written, value, size, difference, it.name)


def _conflict(it: admin.Conflict) -> Conflict:
    sort_key = b64decode(it.sort_key_base64) if it.HasField("sort_key_base64") else None
    versions = tuple(map(_version, it.versions))
    return Conflict(it.id, b64decode(it.key_base64), sort_key, it.kind, it.reason, versions)


def _conflict_page(it: admin.ListConflictsResponse) -> ConflictPage:
    conflicts, down = tuple(map(_conflict, it.conflicts)), tuple(it.unreachable)
    return ConflictPage(conflicts, it.next or None, it.concurrent_writes, it.discarded_writes, down)
