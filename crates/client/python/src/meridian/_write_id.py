"""Makes write ids."""

import os
import time


def new_write_id() -> bytes:
    """Returns a version 7 UUID (RFC 9562), which the standard library has only from Python 3.14.

    Its time tells a replica that has lost its receipts that the write is newer than that loss.
    """
    made = bytearray((time.time_ns() // 1_000_000).to_bytes(6, "big") + os.urandom(10))
    made[6] = 0x70 | (made[6] & 0x0F)
    made[8] = 0x80 | (made[8] & 0x3F)
    return bytes(made)
