"""Decodes the rows of a Redis stream in a watch (`docs/formats/typed-rows.md`)."""

import struct
from io import BytesIO
from typing import NamedTuple

from meridian.v1.client_pb2 import KEY_KIND_MV_REGISTER, ReadKeyResponse


class StreamEntry(NamedTuple):
    """An entry of a Redis stream."""

    id: str
    origin: int
    """Tells apart concurrent entries with the same ID."""
    fields: tuple[tuple[bytes, bytes], ...]


def _entries(typed: ReadKeyResponse) -> tuple[StreamEntry, ...] | None:
    rows = typed.elements
    if typed.kind != KEY_KIND_MV_REGISTER or not rows or not rows[0].field.startswith(b"\0S"):
        return None
    return tuple(_entry(row.field, row.element.value) for row in rows[1:])


def _entry(position: bytes, row: bytes) -> StreamEntry:
    millis, sequence, origin = struct.unpack_from(">QQI", position, 3)
    source, fields = BytesIO(row), []
    for _ in range(3):  # The version and the previous entry's ID.
        _varint(source)
    while source.tell() < len(row):
        fields.append((source.read(_varint(source)), source.read(_varint(source))))
    return StreamEntry(f"{millis}-{sequence}", origin, tuple(fields))


def _varint(source: BytesIO) -> int:
    byte = source.read(1)[0]
    return (byte & 0x7F) | (_varint(source) << 7) if byte & 0x80 else byte
