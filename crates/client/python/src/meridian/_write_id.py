"""Makes write ids."""

import os
import time

_FREE_BITS = ~(0xF << 76 | 0x3 << 62)
_VERSION_AND_VARIANT = 0x7 << 76 | 0x2 << 62


def new_write_id() -> bytes:
    """Returns a version 7 UUID (RFC 9562).

    Its time tells a replica that has lost its receipts that the write is newer than that loss.
    `uuid.uuid7` is unsuitable: once the clock steps back, it adds a millisecond with every call.
    """
    made = time.time_ns() // 1_000_000 << 80 | int.from_bytes(os.urandom(10))
    return (made & _FREE_BITS | _VERSION_AND_VARIANT).to_bytes(16)
