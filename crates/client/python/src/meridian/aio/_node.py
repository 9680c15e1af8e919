"""The connection to one address, and whether it works."""

import time
from typing import NamedTuple

import grpc
from google.protobuf.message import Message

from meridian import _async_io as io
from meridian._dialer import Dialer, Metadata, Response
from meridian.errors import MeridianError, NoAnswerError, NotReachedError, _from_rpc

AVOID_SECONDS = 10.0
_STOPPING = "MER-2005"


class Identity(NamedTuple):
    """What the process at the other end of a connection says about itself."""

    cluster_id: str
    name: str
    datacenter: str

    def matches(self, other: "Identity | None") -> bool:
        if other is None or (self.name, self.datacenter) != (other.name, other.datacenter):
            return False
        # A cluster has two IDs while it changes its secret.
        return not set(self.cluster_id.split("+")).isdisjoint(other.cluster_id.split("+"))


def is_address(text: str) -> bool:
    host, _, port = text.rpartition(":")
    is_port = port.isascii() and port.isdecimal() and 0 < int(port) < 65536
    return is_port and bool(host) and not any(it.isspace() or it in "/?#" for it in host)


class Node:
    """A given endpoint, or an advertised address that must report the `expected` identity."""

    def __init__(self, address: str, dialer: Dialer, expected: Identity | None = None) -> None:
        self.address = address
        self.expected = expected
        self.identity: Identity | None = None
        self.datacenter = expected.datacenter if expected else None
        self.is_up = True
        self.failure: str | None = None
        self.failed_at = -AVOID_SECONDS - 1
        self.identifying: io.Job | None = None
        self.login = dialer.login
        # The channel connects on its first call.
        self.channel = io.Channel(address, dialer)

    def is_avoided(self) -> bool:
        return self.failure is not None and time.monotonic() < self.failed_at + AVOID_SECONDS

    def is_ready(self) -> bool:
        """Whether a request need not wait for a connection that may never come."""
        return self.expected.matches(self.identity) if self.expected else not self.is_avoided()

    def fail(self, why: str) -> None:
        self.identity, self.failure, self.failed_at = None, why, time.monotonic()

    def error(self, cause: grpc.RpcError, *, writes: bool) -> MeridianError:
        """Translates a gRPC error, and avoids the node if it is gone."""
        error = _from_rpc(cause, self.address, writes=writes)
        if isinstance(error, NotReachedError | NoAnswerError) or error.code == _STOPPING:
            self.fail(str(error))
        return error

    async def call(
        self,
        method: str,
        request: Message,
        response: type[Response],
        timeout: float,
        *,
        writes: bool = False,
        metadata: Metadata = (),
    ) -> tuple[Response, Metadata]:
        path, metadata = f"/meridian.v1.{method}", (*self.login, *metadata)
        try:
            return await self.channel.call(path, request, response, timeout, metadata)
        except grpc.RpcError as cause:
            raise self.error(cause, writes=writes) from None
