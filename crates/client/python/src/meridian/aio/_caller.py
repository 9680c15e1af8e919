"""Sends a call with retries, failover and its session."""

import threading
from collections.abc import Iterable
from dataclasses import dataclass

from google.protobuf.message import Message

from meridian import _async_io as io
from meridian._call import Call, Check
from meridian._repeat import Repeat, is_declined
from meridian._reports import warn
from meridian._write_id import new_write_id
from meridian.aio._attempts import Attempts, Kind
from meridian.aio._node import Node, Response
from meridian.aio._router import Router
from meridian.errors import MeridianError, _from_detail, _lacks_quorum
from meridian.merge_fault import MergeFault, MergeFaultWarning, _parse
from meridian.partial_context import PartialContextWarning, _partial_context
from meridian.v1.client_pb2 import BatchResponse, MultiGetResponse

_MAX_SESSION_TOKENS = 8
_SEVERAL_KEYS = (BatchResponse, MultiGetResponse)


class SessionState:
    """The tokens of a session. Each response replaces the tokens that its request carried."""

    def __init__(self, tokens: Iterable[bytes]) -> None:
        self.tokens = list(tokens)
        self.room = io.Semaphore(_MAX_SESSION_TOKENS)
        self._lock = threading.Lock()

    def answered(self, sent: list[bytes], token: bytes) -> None:
        with self._lock:
            self.tokens = [*(it for it in self.tokens if it not in sent), token]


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
        data, request_id, session = request.SerializeToString(), new_write_id(), self.session

        async def attempt(node: Node, timeout: float, check: Check | None) -> Response:
            nonlocal refused
            sent = [] if session is None else session.tokens or [b""]
            call = Call(
                method,
                data,
                timeout,
                check,
                deadline=attempts.deadline,
                writes=writes,
                request_id=request_id,
                session=sent,
            )
            result, reply = await node.call(call, response)
            if session is not None and reply.session:
                session.answered(sent, reply.session)
            if reply.merge_fault:
                warn(MergeFaultWarning(fault := _parse(reply.merge_fault)))
                if report is not None:
                    report.merge_fault = fault
            if reply.partial_context:
                warn(PartialContextWarning(_partial_context(reply.partial_context)))
            if isinstance(result, _SEVERAL_KEYS) and (error := _without_quorum(result)):
                refused = result
                raise error
            return result

        if session is not None:
            await session.room.acquire()
        try:
            attempts = Attempts(
                self.router, kind, table, key, writes=writes, repeat=repeat, request_bytes=len(data)
            )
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
        finally:
            if session is not None:
                session.room.release()
        if unknown := attempts.unknown:
            if is_declined(result):
                raise unknown
            if report is not None:
                report.unknown = unknown
        return result


def _without_quorum(response: BatchResponse | MultiGetResponse) -> MeridianError | None:
    """The error of a request for several keys, if the node had a local quorum for none."""
    error = None
    for result in response.results:
        if not _lacks_quorum(error := _from_detail(result.error)):
            return None
    return error
