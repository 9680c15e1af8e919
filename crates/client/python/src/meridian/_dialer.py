"""The settings of gRPC channels."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TypeVar

import grpc
from google.protobuf.message import Message

Opened = TypeVar("Opened")
Response = TypeVar("Response", bound=Message)
Metadata = Sequence[tuple[str, str | bytes]]
Check = Callable[[], None]
"""Runs repeatedly during a long wait for a node, and raises to end the wait."""

CHECK_AFTER = 0.1
CHECK_EVERY = 0.025


@dataclass(frozen=True)
class Dialer:
    """What all connections of a client have in common."""

    credentials: grpc.ChannelCredentials | None
    server_name: str | None
    connect_timeout: float
    login: Metadata = field(repr=False)

    def open(
        self, address: str, insecure: Callable[..., Opened], secure: Callable[..., Opened]
    ) -> Opened:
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
            # The blocking client reads a stream on the caller's thread.
            ("SingleThreadedUnaryStream", 1),
        ]
        # The scheme keeps an advertised address such as `unix:1` from choosing another resolver.
        target = f"dns:///{address}"
        if self.credentials is None:
            return insecure(target, options)
        if self.server_name is not None:
            options.append(("grpc.ssl_target_name_override", self.server_name))
        return secure(target, self.credentials, options)
