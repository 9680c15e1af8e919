"""Sends a call with retries, failover and its session."""

import threading
import uuid
from collections.abc import Iterable
from dataclasses import dataclass

from google.protobuf.message import Message

from meridian import _async_io as io
from meridian._dialer import Check, Metadata, Response
from meridian._repeat import Repeat, is_declined
from meridian.aio._attempts import Attempts, Kind
from meridian.aio._node import Node
from meridian.aio._router import Router
from meridian.errors import MeridianError, _from_detail, _lacks_quorum
from meridian.merge_fault import MergeFault, _parse, _warn
from meridian.v1.client_pb2 import BatchResponse, MultiGetResponse

_SESSION = "meridian-session-bin"
_MERGE_FAULT = "meridian-merge-fault"
_MAX_SESSION_TOKENS = 8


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
    unknown: MeridianError | None = None
    """The error of an earlier attempt that may have taken effect."""


@dataclass(frozen=True)
class Caller:
    router: Router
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
        repeat: Repeat = Repeat.ANYWHERE,
        report: Report | None = None,
    ) -> Response:
        kind = Kind.ADMIN if method.startswith(("Admin/", "Operations/")) else Kind.DATA
        refused: Response | None = None
        request_id, session = ("meridian-request-id", str(uuid.uuid4())), self.session

        async def attempt(node: Node, timeout: float, check: Check | None) -> Response:
            nonlocal refused
            sent = [] if session is None else session.tokens or [b""]
            metadata: Metadata = [request_id, *((_SESSION, token) for token in sent)]
            result, headers = await node.call(
                method, request, response, timeout, writes=writes, metadata=metadata, check=check
            )
            for name, value in headers:
                if session is not None and name == _SESSION and isinstance(value, bytes):
                    session.answered(sent, value)
                elif name == _MERGE_FAULT and isinstance(value, str):
                    fault = _parse(value)
                    _warn(fault)
                    if report is not None:
                        report.merge_fault = fault
            if error := _without_quorum(result):
                refused = result
                raise error
            return result

        async def run() -> Response:
            attempts = Attempts(self.router, kind, table, key, writes=writes, repeat=repeat)
            if writes:
                await self.router.location.begin_write()
            try:
                result = await attempts.run(attempt)
            except MeridianError:
                if refused is None:
                    raise
                result = refused
            finally:
                if writes:
                    self.router.location.end_write()
            if unknown := attempts.unknown:
                if is_declined(result):
                    raise unknown
                if report is not None:
                    report.unknown = unknown
            return result

        if session is None:
            return await run()
        async with session.room:
            return await run()


def _without_quorum(response: Message) -> MeridianError | None:
    """The error of a request for several keys, if the node had a local quorum for none."""
    error = None
    if isinstance(response, BatchResponse | MultiGetResponse):
        for result in response.results:
            if not _lacks_quorum(error := _from_detail(result.error)):
                return None
    return error
