"""Sends a call with retries, failover and its session."""

import threading
import time
import uuid
from collections.abc import Iterable
from dataclasses import dataclass
from typing import TypeVar

from google.protobuf.message import Message

from meridian import _async_io as io
from meridian._dialer import Metadata, Response
from meridian.aio._node import Node
from meridian.aio._router import Router
from meridian.errors import (
    Effect,
    MeridianError,
    NoAnswerError,
    NotReachedError,
    UnavailableError,
)
from meridian.merge_fault import MergeFault, _parse, _warn

Result = TypeVar("Result")

PAUSE_SECONDS = 0.02
_SESSION = "meridian-session-bin"
_MERGE_FAULT = "meridian-merge-fault"
_MAX_SESSION_TOKENS = 8
# After `timeout` and `failed`, the same node is asked again, because it knows the write id.
_SAME_NODE = ("MER-2002", "MER-2003")


class SessionState:
    """The tokens of a session. Each response replaces the tokens that its request carried."""

    def __init__(self, tokens: Iterable[bytes]) -> None:
        self.tokens = list(tokens)
        self.room = io.Semaphore(_MAX_SESSION_TOKENS)
        self._lock = threading.Lock()

    def answered(self, sent: list[bytes], token: bytes) -> None:
        with self._lock:
            self.tokens = [*(it for it in self.tokens if it not in sent), token]


@dataclass
class Report:
    """What a call found out besides its response."""

    merge_fault: MergeFault | None = None
    earlier_effect: Effect = Effect.NOT_APPLIED
    """The effect of the attempts that failed."""


@dataclass(frozen=True)
class Caller:
    router: Router
    timeout: float
    attempts: int
    session: SessionState | None = None

    async def call(
        self,
        method: str,
        request: Message,
        response: type[Response],
        *,
        table: str = "",
        key: bytes | None = None,
        writes: bool = False,
        repeatable: bool = True,
        report: Report | None = None,
    ) -> Response:
        """`repeatable` says that a second attempt is harmless even if the first took effect."""
        request_id, session = ("meridian-request-id", str(uuid.uuid4())), self.session

        async def attempt(node: Node, timeout: float) -> Response:
            sent = [] if session is None else session.tokens or [b""]
            metadata: Metadata = [request_id, *((_SESSION, token) for token in sent)]
            result, headers = await node.call(
                method, request, response, timeout, writes=writes, metadata=metadata
            )
            for name, value in headers:
                if session is not None and name == _SESSION and isinstance(value, bytes):
                    session.answered(sent, value)
                elif name == _MERGE_FAULT and isinstance(value, str):
                    fault = _parse(value)
                    _warn(fault)
                    if report is not None:
                        report.merge_fault = fault
            return result

        if session is None:
            return await self.retry(attempt, table, key, repeatable=repeatable, report=report)
        async with session.room:
            return await self.retry(attempt, table, key, repeatable=repeatable, report=report)

    async def retry(
        self,
        attempt: io.Function[Node, float, Result],
        table: str,
        key: bytes | None,
        *,
        repeatable: bool,
        report: Report | None = None,
    ) -> Result:
        await self.router.connect()
        keyspace = "" if key is None else table.partition(".")[0]
        deadline, pause, attempts = time.monotonic() + self.timeout, PAUSE_SECONDS, 0
        tried: dict[Node, MeridianError] = {}
        errors: list[MeridianError] = []

        def choose(*, remote_first: bool = False) -> Node | None:
            # An advertised address that failed may be unroutable, so a call that can reach another
            # node does not wait for it.
            has_answer = any(it.code and node.failure is None for node, it in tried.items())
            for node in self.router.order(keyspace, key, remote_first=remote_first):
                if node not in tried and not (has_answer and node.expected and node.failure):
                    return node
            return None

        node = choose()
        if node is None:
            why = f"no node of datacenter `{self.router.datacenter}` advertises a gRPC address"
            raise NotReachedError(why, retryable=True)
        while True:
            try:
                await self.router.verify(node)
                return await attempt(node, max(deadline - time.monotonic(), 0.001))
            except MeridianError as error:
                errors.append(error)
            last, other = errors[-1], None
            if report is not None and last.effect is Effect.UNKNOWN:
                report.earlier_effect = Effect.UNKNOWN
            if isinstance(last, NotReachedError | NoAnswerError):
                self.router.failed()
            if not last.retryable or (last.effect is Effect.UNKNOWN and not repeatable):
                break
            if last.code not in _SAME_NODE:
                tried[node] = last
                is_last_retry = attempts + 2 == self.attempts
                other = choose(remote_first=is_last_retry and isinstance(last, UnavailableError))
            # An unreachable node costs no attempt, as long as there are others.
            attempts += other is None or not isinstance(last, NotReachedError)
            if attempts >= self.attempts or time.monotonic() + pause >= deadline:
                break
            if other is None:
                tried.clear()
                await io.sleep(pause)
                pause *= 2
                other = node if last.code in _SAME_NODE else choose()
            node = other or node
        raise max(reversed(errors), key=_importance)


def _importance(error: MeridianError) -> tuple[bool, bool]:
    """An unknown outcome comes first, and an answer says more than an unreachable node."""
    return error.effect is Effect.UNKNOWN, not isinstance(error, NotReachedError)
