"""Encodes sort keys so that their bytes have the order of their values.

The format is that of the FoundationDB tuple layer. Types do not interleave: every `int` sorts
before every `float`, so keep to one type in each position.
"""

import math
import re
import struct
from datetime import UTC, datetime, timedelta

from meridian.values import _encode

Part = bytes | str | int | float | bool | datetime
SortKey = Part | tuple[Part, ...]
"""Text and bytes are stored as they are. Any other single value is a tuple of one."""

_BYTES, _TEXT, _ZERO, _DOUBLE, _FALSE, _TRUE = 0x01, 0x02, 0x14, 0x21, 0x26, 0x27
_SIGN_BIT, _ALL_BITS = 1 << 63, (1 << 64) - 1
_TERMINATOR = re.compile(rb"\x00(?!\xff)")
_EPOCH = datetime.fromtimestamp(0, UTC)
_MILLISECOND = timedelta(milliseconds=1)


def encode(key: SortKey) -> bytes:
    """The stored bytes of a sort key. A time becomes its Unix milliseconds, rounded down."""
    if isinstance(key, bytes | str):
        return _encode(key)
    return b"".join(map(_encode_part, key if isinstance(key, tuple) else (key,)))


def decode(data: bytes) -> tuple[bytes | str | int | float | bool, ...]:
    """The parts of an encoded tuple, with each time as an `int`. Other bytes raise `ValueError`."""
    parts, rest = [], data
    while rest:
        part, size = _decode_part(rest[0], rest[1:])
        parts.append(part)
        rest = rest[1 + size :]
    return tuple(parts)


def to_time(millis: int) -> datetime:
    """The time, in UTC, that a decoded integer stands for."""
    return _EPOCH + millis * _MILLISECOND


def _has_rounded_time(key: SortKey) -> bool:
    parts = key if isinstance(key, tuple) else (key,)
    return any(isinstance(it, datetime) and (it - _EPOCH) % _MILLISECOND for it in parts)


def _encode_part(part: Part) -> bytes:
    match part:
        case bytes() | str():
            tag = _TEXT if isinstance(part, str) else _BYTES
            return bytes([tag]) + _encode(part).replace(b"\0", b"\0\xff") + b"\0"
        case bool():
            return bytes([_TRUE if part else _FALSE])
        case int():
            size = (part.bit_length() + 7) // 8
            if size > 8:
                raise ValueError("an integer in a sort key has at most 64 bits")
            if part < 0:
                return bytes([_ZERO - size]) + (part + (1 << 8 * size) - 1).to_bytes(size)
            return bytes([_ZERO + size]) + part.to_bytes(size)
        case float():
            if math.isnan(part):
                raise ValueError("a sort key cannot contain NaN")
            bits = int.from_bytes(struct.pack(">d", part))
            return struct.pack(">BQ", _DOUBLE, bits ^ (_ALL_BITS if bits >> 63 else _SIGN_BIT))
        case datetime():
            if part.utcoffset() is None:
                raise ValueError("a time in a sort key needs a time zone")
            return _encode_part((part - _EPOCH) // _MILLISECOND)
    raise TypeError(f"a sort key cannot contain a {type(part).__name__}")


def _decode_part(tag: int, body: bytes) -> tuple[bytes | str | int | float | bool, int]:
    """The part at the start of `body`, and the number of bytes that it takes there."""
    if tag in (_FALSE, _TRUE):
        return tag == _TRUE, 0
    if tag in (_BYTES, _TEXT) and (end := _TERMINATOR.search(body)):
        data = body[: end.start()].replace(b"\0\xff", b"\0")
        return data.decode() if tag == _TEXT else data, end.end()
    if tag == _DOUBLE and len(body) >= 8:
        bits = int.from_bytes(body[:8])
        bits ^= _SIGN_BIT if bits >> 63 else _ALL_BITS
        return struct.unpack(">d", bits.to_bytes(8))[0], 8
    if (size := abs(tag - _ZERO)) <= min(len(body), 8):
        number = int.from_bytes(body[:size])
        return number if tag >= _ZERO else number - (1 << 8 * size) + 1, size
    raise ValueError("the sort key is not an encoded tuple")
