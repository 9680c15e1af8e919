"""The datacenter in which calls start, and the way back home (docs/reference/failover.md)."""

import logging
import threading
import time
from collections.abc import Callable

from meridian import _async_io as io
from meridian._call import Call
from meridian.aio._node import POLL_SECONDS, Node
from meridian.errors import MeridianError
from meridian.v1.operations_pb2 import AwaitReplicationRequest, AwaitReplicationResponse

_CHECK_EVERY = 1.0
_CHECK_AFTER_HOLD = 10.0
_WAIT_SECONDS = 2.0
_UNCHECKED_RETURN = 30.0
_LOG = logging.getLogger("meridian")


class Location:
    def __init__(self, observer: Callable[[str, str], object] | None, timeout: float) -> None:
        self.current: str | None = None
        self._observer = observer
        self._hold_seconds = min(_WAIT_SECONDS, timeout / 2)
        self._lock = threading.Lock()
        self._begun_writes = 0
        self._ended_writes = 0
        self._held_until = 0.0
        self._next_check = 0.0
        self._refused_since: float | None = None

    def move(self, old: str, new: str) -> None:
        """Does nothing if another call has already moved the client."""
        with self._lock:
            if self.current != old:
                return
            self.current, self._refused_since = new, None
        _LOG.warning("the client moved from datacenter %s to %s", old, new)
        try:
            if self._observer is not None:
                self._observer(old, new)
        except Exception:
            # The call that moved the client has succeeded, and must say so.
            _LOG.exception("on_datacenter_change failed")

    async def begin_write(self) -> None:
        while True:
            with self._lock:
                if time.monotonic() >= self._held_until:
                    self._begun_writes += 1
                    return
            await io.sleep(POLL_SECONDS)

    def end_write(self) -> None:
        with self._lock:
            self._ended_writes += 1

    def claim_check(self) -> bool:
        """True for the one caller that must now run `try_return`."""
        with self._lock:
            is_due = time.monotonic() >= self._next_check
            if is_due:
                self._next_check = float("inf")
            return is_due

    async def try_return(self, node: Node | None, away: str, home: str) -> None:
        """Moves home if `node`, which is there, confirms that it has this client's writes."""
        pause, covered = _CHECK_EVERY, self._ended_writes
        refused_since, self._refused_since = self._refused_since, None
        request = AwaitReplicationRequest(datacenters=[home], sources=[away])
        try:
            if node is None or not await _is_complete(node, request, _WAIT_SECONDS):
                return
            with self._lock:
                pause, self._held_until = _CHECK_AFTER_HOLD, time.monotonic() + self._hold_seconds
            if self._begun_writes == covered or await self._catches_up(node, request):
                pause = _CHECK_EVERY
                self.move(away, home)
        except MeridianError as error:
            if not error.retryable:
                self._refused_since = refused_since = refused_since or time.monotonic()
                if time.monotonic() >= refused_since + _UNCHECKED_RETURN:
                    self.move(away, home)
        finally:
            self._held_until, self._next_check = 0.0, time.monotonic() + pause

    async def _catches_up(self, node: Node, request: AwaitReplicationRequest) -> bool:
        begun = self._begun_writes
        while (left := self._held_until - time.monotonic()) > 0:
            if self._ended_writes == begun:
                return await _is_complete(node, request, left) and self._begun_writes == begun
            await io.sleep(POLL_SECONDS)
        return False


async def _is_complete(node: Node, request: AwaitReplicationRequest, timeout: float) -> bool:
    call = Call("Operations/AwaitReplication", request.SerializeToString(), timeout)
    response, _ = await node.call(call, AwaitReplicationResponse)
    if not response.complete:
        # It may be cut off, so the next check asks another.
        node.avoid()
    return response.complete
