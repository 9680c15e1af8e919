"""Runs the blocking client's stream of calls.

gRPC's public API passes each message through three threads, which costs several times as much as
the call itself. This module uses the layer below, where one thread starts the operations of an RPC
and polls for their results. The callers' threads stay out of that layer, because an exception from
a signal handler would leave its lock held.
"""

import importlib
import os
import queue
import threading
from collections.abc import Callable
from typing import Any

import grpc

from meridian._call import Metadata, Traffic
from meridian._call_stream import PATH, CallStream

_core: Any = importlib.import_module("grpc._cython.cygrpc")

_REST_SECONDS = 0.1
_STOP_SECONDS = 1.0


class Carrier:
    """Its two threads end with the stream.

    The first writes and reads. After the last reply it rests for a moment, where the next caller
    can wake it directly. At other times it polls gRPC, and the second thread must interrupt that.
    """

    def __init__(self, channel: grpc.Channel, login: Metadata, traffic: Traffic) -> None:
        self.stream = CallStream(traffic, self._wake, self._reset)
        # A channel that is collected waits for its RPCs, so this one must outlive the polling.
        self._channel: Any = channel
        self._signals: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._interrupts: queue.SimpleQueue[bool] = queue.SimpleQueue()
        self._ended = threading.Event()
        self._lock = threading.Lock()
        self._is_resting = self._may_rest = self._is_sending = self._is_closed = False
        self._details: str | None = None
        try:
            self._open(login)
        except (AttributeError, TypeError) as error:
            # Tracing libraries wrap the channel, and the layer may change. Unary calls still work.
            self.stream.end(str(error))
            return
        _carriers.add(self)
        threading.Thread(target=self._run, name="meridian-calls", daemon=True).start()

    def _open(self, login: Metadata) -> None:
        batches = (
            ((_core.SendInitialMetadataOperation(tuple(login), 0),), _ignore),
            ((_core.ReceiveInitialMetadataOperation(0),), _ignore),
            ((_core.ReceiveMessageOperation(0),), Carrier._received),
            ((_core.ReceiveStatusOnClientOperation(0),), Carrier._closed),
        )
        flags = _core.PropagationConstants.GRPC_PROPAGATE_DEFAULTS
        self._pending = len(batches)
        self._rpc = self._channel._channel.segregated_call(
            flags, PATH.encode(), None, None, tuple(login), None, batches, None, None
        )

    def _wake(self) -> None:
        self._signals.put(None)
        if not self._is_resting:
            self._interrupts.put(True)

    def _reset(self) -> None:
        self._rpc.cancel(_core.StatusCode.cancelled, "Locally cancelled by application!")
        self._signals.put(None)

    def _start(self, operations: tuple[object, ...], then: Callable[[Carrier, Any], None]) -> None:
        with self._lock:
            if self._rpc.operate(operations, then):
                self._pending += 1

    def _next_event(self) -> Any:
        """None after the last one, when gRPC has freed the RPC and polling it would crash."""
        with self._lock:
            if not self._pending:
                return None
            self._pending -= 1
        return self._rpc.next_event()

    def _run(self) -> None:
        try:
            threading.Thread(target=self._interrupt, name="meridian-wakeups", daemon=True).start()
            while (event := self._next_event()) is not None:
                event.tag(self, event)
                if self._may_rest and not (self._is_sending or self._is_closed):
                    self._rest()
        finally:
            self._reset()
            while self._next_event() is not None:
                pass
            self._interrupts.put(False)
            self.stream.end(self._details)
            _carriers.discard(self)
            self._ended.set()

    def _interrupt(self) -> None:
        while self._interrupts.get():
            self._start((), Carrier._write)

    def _rest(self) -> None:
        self._is_resting, self._may_rest = True, False
        try:
            self._signals.get(True, _REST_SECONDS)
        except queue.Empty:
            pass
        finally:
            self._is_resting = False
        # An empty batch ends at once, but behind what happened meanwhile. A call is therefore not
        # written to a stream that has broken, which would leave its effect unknown.
        self._start((), Carrier._write)

    def _write(self, _: object) -> None:
        while not self._signals.empty():
            self._signals.get()
        if self._is_sending or self._is_closed:
            return
        if (batch := self.stream.next_batch()) is None:
            self._is_closed = True
            self._start((_core.SendCloseFromClientOperation(0),), _ignore)
        elif batch:
            self._is_sending, self._may_rest = True, False
            self._start((_core.SendMessageOperation(batch, 0),), Carrier._sent)

    def _sent(self, event: Any) -> None:
        self._is_sending = False
        self._is_closed = self._is_closed or not event.success
        self._write(event)

    def _received(self, event: Any) -> None:
        if (message := event.batch_operations[0].message()) is None:
            self._is_closed = True
            return
        # This releases the GIL, so it comes before the callers wake and compete for that.
        self._start((_core.ReceiveMessageOperation(0),), Carrier._received)
        self.stream.receive(message)
        self._may_rest = self.stream.is_idle()

    def _closed(self, event: Any) -> None:
        self._is_closed, self._details = True, event.batch_operations[0].details()

    def stop_if_idle(self) -> None:
        self.stream.retire()
        if self.stream.reset_if_unused():
            self._ended.wait(_STOP_SECONDS)


def _ignore(carrier: Carrier, event: object) -> None:
    """A failure also ends the RPC."""


_carriers: set[Carrier] = set()


def end_rests(channel: grpc.Channel) -> None:
    """Closing a channel waits until its streams have polled their last results."""
    for carrier in list(_carriers):
        if carrier._channel is channel:
            carrier._signals.put(None)


def _stop_idle_streams() -> None:
    """gRPC does not prepare for a fork while it polls a stream, and the child would then share
    its parent's descriptors."""
    for carrier in list(_carriers):
        carrier.stop_if_idle()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_stop_idle_streams, after_in_child=_carriers.clear)
