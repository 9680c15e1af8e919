"""The replicas of each token of one keyspace."""

import binascii
import hashlib
from collections.abc import Callable

import mmh3

from meridian.v1 import operations_pb2


def _murmur3(key: bytes) -> int:
    return mmh3.hash64(key, signed=False)[0]


def _slot_murmur3(key: bytes) -> int:
    tag, brace, _ = key.partition(b"{")[2].partition(b"}")
    slot = binascii.crc_hqx(tag if tag and brace else key, 0) % 16384
    return slot << 50 | _murmur3(key) >> 14


def _md5(key: bytes) -> int:
    return int.from_bytes(hashlib.md5(key, usedforsecurity=False).digest()[:8])


PARTITIONERS: dict[str, Callable[[bytes], int]] = {
    "slot-murmur3": _slot_murmur3,
    "murmur3": _murmur3,
    "md5": _md5,
}
"""The top 64 bits of a key's token."""


def replicas(routes: operations_pb2.GetRoutesResponse, key: bytes, datacenter: str) -> list[str]:
    """The names of a key's replicas in a datacenter, the leading one first."""
    token = PARTITIONERS.get(routes.partitioner)
    for ring in routes.rings:
        if ring.datacenter == datacenter and ring.width and token is not None:
            start = (token(key) * (len(ring.replicas) // ring.width) >> 64) * ring.width
            numbers = ring.replicas[start : start + ring.width]
            return [ring.nodes[number - 1] for number in numbers if 0 < number <= len(ring.nodes)]
    return []
