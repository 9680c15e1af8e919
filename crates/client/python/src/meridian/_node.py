"""The connection to one address, and whether it works."""

import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, TypeVar

import grpc
from google.protobuf.message import Message

from meridian.errors import MeridianError, NoAnswerError, NotReachedError, _from_rpc

Response = TypeVar("Response", bound=Message)
Metadata = Sequence[tuple[str, str | bytes]]

AVOID_SECONDS = 10.0
_STOPPING = "MER-2005"


@dataclass(frozen=True)
class Dialer:
    """What all connections of a client have in common."""

    credentials: grpc.ChannelCredentials | None
    server_name: str | None
    connect_timeout: float
    login: Metadata = field(repr=False)

    def open(self, address: str) -> grpc.Channel:
        options: list[tuple[str, int | str]] = [
            # A client must read all siblings of a key to resolve them.
            ("grpc.max_receive_message_length", 1 << 30),
            # Despite its name, this is the time limit of a connection attempt.
            ("grpc.min_reconnect_backoff_ms", max(100, round(self.connect_timeout * 1000))),
            ("grpc.max_reconnect_backoff_ms", 1000),
            ("grpc.keepalive_time_ms", 5000),
            ("grpc.keepalive_timeout_ms", 5000),
            ("grpc.http2.ping_timeout_ms", 5000),
            ("grpc.http2.max_pings_without_data", 0),
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.enable_http_proxy", 0),
        ]
        # The scheme keeps an advertised address such as `unix:1` from choosing another resolver.
        target = f"dns:///{address}"
        if self.credentials is None:
            return grpc.insecure_channel(target, options)
        if self.server_name is not None:
            options.append(("grpc.ssl_target_name_override", self.server_name))
        return grpc.secure_channel(target, self.credentials, options)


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
        self.identifying = threading.Lock()
        self.login = dialer.login
        # The channel connects on its first call.
        self.channel = dialer.open(address)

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

    def call(
        self,
        method: str,
        request: Message,
        response: type[Response],
        timeout: float,
        *,
        writes: bool = False,
        metadata: Metadata = (),
    ) -> tuple[Response, grpc.Call]:
        stub: grpc.UnaryUnaryMultiCallable[Message, Response] = self.channel.unary_unary(
            f"/meridian.v1.{method}", type(request).SerializeToString, response.FromString
        )
        try:
            return stub.with_call(request, timeout, metadata=(*self.login, *metadata))
        except grpc.RpcError as cause:
            raise self.error(cause, writes=writes) from None
