"""One attempt of a call, and what shows that its node is alive. This module does no I/O."""

import math
import time
import uuid
from collections.abc import Callable, Iterable, Sequence
from typing import cast

import grpc

from meridian.v1.calls_pb2 import CallFailure, CallReply

Metadata = Sequence[tuple[str, str | bytes]]
Check = Callable[[float], float]
"""Gets the time during a long wait for a node. Returns when to run again, or raises to end it."""

CHECK_AFTER = 0.1
CHECK_EVERY = 0.025
SLOW_BYTES_PER_SECOND = 250_000
"""gRPC reports only whole messages, so the client allows them the time of a link this slow."""

_SESSION = "meridian-session-bin"


class Wait:
    """A wait for a node. Whoever waits runs `inspect` at the time `due`."""

    __slots__ = ("check", "due", "limit")

    def __init__(self, timeout: float, check: Check | None) -> None:
        now = time.monotonic()
        self.check = check
        self.limit = now + timeout
        self.due = now + CHECK_AFTER if check and timeout > CHECK_AFTER else self.limit

    def inspect(self, now: float) -> None:
        """Raises `TimeoutError`, or the error of the check, to end the wait."""
        if now >= self.limit:
            raise TimeoutError
        self.due = min(self.limit, self.check(now)) if self.check else self.limit


class Call(Wait):
    """A request for one node. A reply that begins within `timeout` may take until `deadline`."""

    __slots__ = ("deadline", "moving_bytes", "path", "request", "request_id", "session", "writes")

    def __init__(
        self,
        method: str,
        request: bytes,
        timeout: float,
        check: Check | None = None,
        *,
        deadline: float | None = None,
        writes: bool = False,
        request_id: bytes = b"",
        session: Sequence[bytes] = (),
    ) -> None:
        Wait.__init__(self, timeout, check)
        self.path = "/meridian.v1." + method
        self.request = request
        self.moving_bytes: float = len(request)
        self.deadline = deadline or self.limit
        self.writes = writes
        self.request_id = request_id
        self.session = session

    def reply_begins(self, expected_bytes: float = math.inf) -> None:
        self.moving_bytes, self.limit = expected_bytes, self.deadline

    def unary_timeout(self) -> float:
        """gRPC cannot extend a deadline, so a read, whose reply may be large, gets the last."""
        return (self.limit if self.writes else self.deadline) - time.monotonic()

    def metadata(self, login: Metadata) -> tuple[tuple[str, str | bytes], ...]:
        entries = [*login, *((_SESSION, token) for token in self.session)]
        if self.request_id:
            entries.append(("meridian-request-id", str(uuid.UUID(bytes=self.request_id))))
        return tuple(entries)


class Traffic:
    """What has come from one node, and what may be holding up its answers."""

    def __init__(self) -> None:
        self.heard = -math.inf
        self.transfers: set[Call] = set()
        """The calls in flight that may be large."""

    def allowance(self, at_most: float) -> float:
        """How much longer a probe may take because it queues behind those bytes."""
        total = sum(it.moving_bytes for it in self.transfers.copy())
        return total if total == math.inf else min(total / SLOW_BYTES_PER_SECOND, at_most)

    def unary_reply(self, response: bytes, headers: object) -> CallReply:
        self.heard = time.monotonic()
        reply = CallReply(response=response)
        for name, value in _entries(headers):
            if name == _SESSION and isinstance(value, bytes):
                reply.session = value
            elif name == "meridian-merge-fault" and isinstance(value, str):
                reply.merge_fault = value
            elif name == "meridian-partial-context" and isinstance(value, str):
                reply.partial_context = value
        return reply


def failed(code: grpc.StatusCode, message: str) -> CallReply:
    return CallReply(failure=CallFailure(code=code.value[0], message=message))


def failed_rpc(error: grpc.RpcError) -> CallReply:
    reply = failed(error.code(), error.details() or "")
    for name, value in _entries(error.trailing_metadata()):
        if name == "grpc-status-details-bin" and isinstance(value, bytes):
            reply.failure.details = value
    return reply


def _entries(metadata: object) -> Iterable[tuple[str, str | bytes]]:
    return cast(Iterable[tuple[str, str | bytes]], metadata or ())
