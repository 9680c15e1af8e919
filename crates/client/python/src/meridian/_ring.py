"""The replicas of each token of one keyspace."""

import binascii
import hashlib
from collections.abc import Callable, Sequence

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


class Routes:
    """A keyspace's rings, in a form that is cheap to look up."""

    def __init__(self, routes: operations_pb2.GetRoutesResponse) -> None:
        self.version = routes.version
        self._token = PARTITIONERS.get(routes.partitioner)
        self._rings = {it.datacenter: it for it in routes.rings if it.width}
        self._vnodes = {name: len(it.replicas) // it.width for name, it in self._rings.items()}
        self._known: dict[tuple[str, int], list[str]] = {}

    def replicas(self, key: bytes, datacenter: str) -> Sequence[str]:
        """The names of a key's replicas in a datacenter, the leading one first."""
        if self._token is None or datacenter not in self._rings:
            return ()
        vnode = self._token(key) * self._vnodes[datacenter] >> 64
        if (names := self._known.get((datacenter, vnode))) is None:
            ring = self._rings[datacenter]
            numbers = ring.replicas[vnode * ring.width : (vnode + 1) * ring.width]
            names = [ring.nodes[number - 1] for number in numbers if 0 < number <= len(ring.nodes)]
            self._known[datacenter, vnode] = names
        return names
