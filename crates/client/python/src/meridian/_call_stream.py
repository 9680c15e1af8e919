"""The client's side of `Calls.Open` (proto/meridian/v1/calls.proto). This module does no I/O."""

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass

import grpc

from meridian._call import CHECK_AFTER, Call, Traffic, failed
from meridian._dialer import MAX_RESPONSE_BYTES
from meridian.v1.calls_pb2 import CallBatch, CallReply, CallReplyBatch

PATH = "/meridian.v1.Calls/Open"
NOT_DATA = ("/meridian.v1.Admin/", "/meridian.v1.Operations/")

_RETRY_SECONDS = 10.0
_LARGE_BYTES = 16 << 10
# Upper bounds of what the encoding adds.
_CALL_BYTES, _TOKEN_BYTES, _CANCEL_BYTES = 64, 6, 16


@dataclass(frozen=True, slots=True)
class _Limits:
    """A copy of `CallLimits`, whose fields are slow to read."""

    calls: int
    batch_bytes: int
    stream_bytes: int


class Ticket:
    """A call on a stream. If `wake` runs without a `reply`, the node has not started the call."""

    __slots__ = ("call", "id", "is_cancelled", "parts", "reply", "sent_at", "size", "wake")

    def __init__(self, call: Call, wake: Callable[[], object]) -> None:
        self.call = call
        self.wake = wake
        self.id = 0
        self.sent_at = 0.0
        self.is_cancelled = False
        self.parts: bytearray | None = None
        self.reply: CallReply | None = None
        self.size = _CALL_BYTES + len(call.path) + len(call.request)
        for token in call.session:
            self.size += _TOKEN_BYTES + len(token)


class CallStream:
    """The state of one stream, which its writer, its reader and the callers share."""

    def __init__(
        self, traffic: Traffic, wake_writer: Callable[[], object], reset: Callable[[], object]
    ) -> None:
        self.limits: _Limits | None = None
        self.is_worn = False
        """Whether another stream should take over."""
        self.is_ended = False
        self.retry_at = 0.0
        """When another may be opened. A proxy may refuse or break every stream."""
        self._reset = reset
        self._traffic = traffic
        self._wake_writer = wake_writer
        self._lock = threading.Lock()
        self._queued: dict[Ticket, None] = {}
        self._sent: dict[int, Ticket] = {}
        self._cancels: list[int] = []
        self._last_id = 0
        self._bytes = 0
        self._is_retired = False
        self._is_writer_idle = True

    def add(self, call: Call, wake: Callable[[], object]) -> Ticket | None:
        """Returns None if the call must be a unary one."""
        ticket = Ticket(call, wake)
        with self._lock:
            limits, total = self.limits, self._bytes + ticket.size
            if limits is None or self._is_retired or ticket.size > limits.batch_bytes:
                return None
            self.is_worn = self.is_worn or 2 * total > limits.stream_bytes
            if total > limits.stream_bytes:
                return None
            self._bytes, self._queued[ticket] = total, None
            self._notify()
        return ticket

    def cancel(self, ticket: Ticket) -> None:
        with self._lock:
            ticket.is_cancelled = True
            self._queued.pop(ticket, None)
            if ticket.id in self._sent:
                self._cancels.append(ticket.id)
                # The cancellation may be stuck behind flow control, and a frozen node would start
                # the call when it resumes. A reset is never held back.
                if time.monotonic() >= max(ticket.sent_at, self._traffic.heard) + CHECK_AFTER:
                    self._is_retired = self.is_worn = True
            self._notify()
        if self._is_retired:
            self.reset_if_unused()

    def retire(self) -> None:
        """The stream takes no further call, and closes once the others have their replies."""
        with self._lock:
            self._is_retired = self.is_worn = True
            self._notify()

    def reset_if_unused(self) -> bool:
        """Resets a retired stream unless a caller waits there."""
        with self._lock:
            if self._queued or not all(it.is_cancelled for it in self._sent.values()):
                return False
        self._reset()
        return True

    def is_idle(self) -> bool:
        """Whether no reply is due."""
        return not self._sent

    def _notify(self) -> None:
        if self._is_writer_idle:
            self._wake_writer()
            self._is_writer_idle = False

    def next_batch(self) -> bytes | None:
        """The next message. It is empty if the writer must wait, and None if it must close."""
        with self._lock:
            if self.limits is not None and (self._queued or self._cancels):
                batch = self._fill(self.limits)
            elif self._is_retired and not self._sent:
                # Not earlier, because a closed stream could not cancel its calls.
                return None
            else:
                batch = b""
            self._is_writer_idle = not batch
            return batch

    def _fill(self, limits: _Limits) -> bytes:
        batch, room, now = CallBatch(), limits.batch_bytes, time.monotonic()
        while self._cancels and room >= _CANCEL_BYTES:
            batch.cancel.append(self._cancels.pop())
            room -= _CANCEL_BYTES
        taken: list[Ticket] = []
        free, add = limits.calls - len(self._sent), batch.calls.add
        for ticket in self._queued:
            if len(taken) >= free or (room := room - ticket.size) < 0:
                break
            taken.append(ticket)
        for ticket in taken:
            call = ticket.call
            ticket.id = self._last_id = self._last_id + 1
            self._sent[ticket.id], ticket.sent_at = ticket, now
            del self._queued[ticket]
            if ticket.size >= _LARGE_BYTES:
                self._traffic.transfers.add(call)
            add(
                id=ticket.id,
                method=call.path,
                request=call.request,
                timeout_micros=max(int(min(call.limit - now, 1e9) * 1e6), 1),
                request_id=call.request_id,
                session=call.session or None,
            )
        return batch.SerializeToString()

    def receive(self, message: bytes) -> None:
        batch = CallReplyBatch.FromString(message)
        self._traffic.heard = time.monotonic()
        with self._lock:
            if self.limits is None and batch.HasField("limits"):
                given = batch.limits
                self.limits = _Limits(given.calls, given.batch_bytes, given.stream_bytes)
            for reply in batch.replies[:]:  # A slice is cheaper to iterate.
                if (ticket := self._sent.get(reply.id)) is None:
                    continue
                if ticket.parts is None and not reply.more:
                    self._finish(ticket, reply)
                else:
                    self._receive_part(ticket, reply)
            if batch.HasField("closing_after"):
                self._close(batch.closing_after)
            if self._queued or self._is_retired:
                self._notify()

    def _receive_part(self, ticket: Ticket, reply: CallReply) -> None:
        part, parts = reply.response, ticket.parts or bytearray()
        if len(parts) <= MAX_RESPONSE_BYTES:
            parts += part
        if reply.more:
            ticket.parts = parts
            ticket.call.reply_begins(len(part))
            self._traffic.transfers.add(ticket.call)
        elif len(parts) > MAX_RESPONSE_BYTES:
            self._finish(ticket, failed(grpc.StatusCode.OUT_OF_RANGE, "the response is too large"))
        else:
            reply.response = bytes(parts)
            self._finish(ticket, reply)

    def _finish(self, ticket: Ticket, reply: CallReply | None) -> None:
        del self._sent[ticket.id]
        self._traffic.transfers.discard(ticket.call)
        ticket.reply = reply
        ticket.wake()

    def _close(self, last_started: int) -> None:
        self._is_retired = self.is_worn = True
        for ticket in [it for it in self._sent.values() if it.id > last_started]:
            self._finish(ticket, None)
        for ticket in self._queued:
            ticket.wake()
        self._queued.clear()

    def end(self, details: str | None) -> None:
        """The stream's status is never that of a call, whose effect is unknown."""
        why = "the stream of calls ended" + (f": {details}" if details else "")
        with self._lock:
            if not self._is_retired:
                self.retry_at = time.monotonic() + _RETRY_SECONDS
            self.is_ended = True
            self._close(self._last_id)
            for ticket in list(self._sent.values()):
                self._finish(ticket, failed(grpc.StatusCode.UNAVAILABLE, why))
            self._cancels.clear()
            self._notify()


class CallStreams:
    """The stream that takes the calls for one node, and the one that is to follow it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._current: CallStream | None = None
        self._next: CallStream | None = None

    def usable(self, open_stream: Callable[[], CallStream]) -> CallStream | None:
        if (current := self._current) is not None and not current.is_worn:
            return current
        with self._lock:
            if self._next is not None and self._next.limits is not None:
                if self._current is not None:
                    self._current.retire()
                self._current, self._next = self._next, None
            streams = [it for it in (self._current, self._next) if it is not None]
            if (
                (self._current is None or self._current.is_worn)
                and (self._next is None or self._next.is_ended)
                and all(time.monotonic() >= it.retry_at for it in streams)
            ):
                self._next = open_stream()
            return self._current
