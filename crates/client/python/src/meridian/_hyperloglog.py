"""Estimates a count from the rows of a HyperLogLog, as crates/crdt/src/typed/sketch.rs does."""

import math
from collections import Counter
from collections.abc import Iterable

from meridian.errors import UnsupportedError

_REGISTERS = 1 << 14
_ROW_BYTES = 193
_VERSION = 1


def estimate(rows: Iterable[bytes]) -> int:
    """Ertl's estimator, without its correction for full registers, which needs 2**50 items."""
    ranks: Counter[int] = Counter()
    for row in rows:
        if len(row) != _ROW_BYTES or row[0] != _VERSION:
            raise UnsupportedError("unknown HyperLogLog encoding; upgrade the client")
        bits = int.from_bytes(row[1:])
        ranks.update(bits >> shift & 63 for shift in range(0, bits.bit_length(), 6))
    del ranks[0]
    if not ranks:
        return 0
    empty = 1 - ranks.total() / _REGISTERS
    sigma = empty + sum(math.ldexp(empty ** (2 << n), n) for n in range(32))
    total = _REGISTERS * sigma + sum(math.ldexp(count, -rank) for rank, count in ranks.items())
    return round(_REGISTERS**2 / (2 * math.log(2) * total))
