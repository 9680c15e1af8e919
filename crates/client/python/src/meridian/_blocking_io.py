"""How the blocking client waits. `_async_io` has the same names."""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TypeVar

import grpc

from meridian._call import CHECK_AFTER, Call, Check, Metadata, Traffic, Wait, failed_rpc
from meridian._call_stream import NOT_DATA, CallStream, CallStreams
from meridian._carrier import Carrier, end_rests
from meridian._dialer import Dialer, WatchChannels
from meridian.v1.calls_pb2 import CallReply

First = TypeVar("First")
Second = TypeVar("Second")
Result = TypeVar("Result")
Function = Callable[[First, Second], Result]
Send = Callable[[First, float, Check | None], Result]
Work = Callable[[], object]

Semaphore = threading.Semaphore
sleep = time.sleep


def run_if_blocking(work: Work) -> None:
    work()


class Job:
    def __init__(self, thread: threading.Thread) -> None:
        self._thread = thread

    def is_done(self) -> bool:
        return not self._thread.is_alive()

    def wait(self, timeout: float) -> None:
        self._thread.join(timeout)


class Background:
    def start(self, work: Work) -> Job:
        thread = threading.Thread(target=work, name="meridian-discovery", daemon=True)
        thread.start()
        return Job(thread)

    def close(self) -> None:
        """The threads end by themselves once their channels are closed."""


@dataclass(eq=False)
class _Guarded:
    wait: Wait
    cancel: Callable[[], object]
    error: Exception | None = None

    def inspect(self, now: float) -> None:
        try:
            if now >= self.wait.due:
                self.wait.inspect(now)
        except Exception as error:
            self.error, self.wait = error, Wait(float("inf"), None)
            self.cancel()


class _Watchdog:
    """Cancels blocked reads from one thread, which runs only while there are any."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._waits: set[_Guarded] = set()
        self._is_running = False

    @contextlib.contextmanager
    def guard(self, wait: Wait, cancel: Callable[[], object]) -> Iterator[None]:
        guarded = _Guarded(wait, cancel)
        with self._lock:
            if not self._is_running:
                threading.Thread(target=self._run, name="meridian-watchdog", daemon=True).start()
                self._is_running = True
            self._waits.add(guarded)
        try:
            yield
        except grpc.RpcError as error:
            raise guarded.error or error from None
        finally:
            with self._lock:
                self._waits.remove(guarded)

    def _run(self) -> None:
        pause = CHECK_AFTER
        while True:
            time.sleep(pause)
            with self._lock:
                if not (waits := list(self._waits)):
                    self._is_running = False
                    return
            now = time.monotonic()
            for guarded in waits:
                guarded.inspect(now)
            pause = max(min(CHECK_AFTER, *(it.wait.due - now for it in waits)), 0.0)


class Stream:
    def __init__(self, rpc: grpc._CallIterator[bytes], watchdog: _Watchdog) -> None:
        self._rpc = rpc
        self._watchdog = watchdog

    def read(self, wait: Wait) -> bytes | None:
        with self._watchdog.guard(wait, self.cancel):
            return next(self._rpc, None)

    def cancel(self) -> None:
        self._rpc.cancel()


def _has_headers(rpc: object) -> bool:
    """The public `initial_metadata` would wait for them while holding the lock of `cancel`."""
    return getattr(getattr(rpc, "_state", None), "initial_metadata", None) is not None


class Channel:
    """The connections to one address."""

    def __init__(self, address: str, dialer: Dialer) -> None:
        self.traffic = Traffic()
        self._address = address
        self._dialer = dialer
        self._is_closed = False
        self._channel = self._dial(for_watches=False)
        self._streams = CallStreams()
        self._watches: WatchChannels[grpc.Channel] = WatchChannels()
        self._watchdog = _Watchdog()

    def _dial(self, *, for_watches: bool = True) -> grpc.Channel:
        if self._is_closed:
            raise ValueError("the client is closed")
        return self._dialer.open(
            self._address, grpc.insecure_channel, grpc.secure_channel, for_watches=for_watches
        )

    def _open_stream(self) -> CallStream:
        return Carrier(self._channel, self._dialer.login, self.traffic).stream

    def call(self, call: Call) -> CallReply:
        stream = None if call.path.startswith(NOT_DATA) else self._streams.usable(self._open_stream)
        done = threading.Lock()
        done.acquire()
        if stream is not None and (ticket := stream.add(call, done.release)) is not None:
            try:
                while not done.acquire(True, min(max(call.due - time.monotonic(), 0.0), 3600.0)):
                    call.inspect(time.monotonic())
            except BaseException:
                stream.cancel(ticket)
                raise
            if ticket.reply is not None:
                return ticket.reply
        try:
            self.traffic.transfers.add(call)
            return self._unary(call)
        except grpc.RpcError as error:
            return failed_rpc(error)
        finally:
            self.traffic.transfers.discard(call)

    def _unary(self, call: Call) -> CallReply:
        timeout, metadata = call.unary_timeout(), call.metadata(self._dialer.login)
        if (check := call.check) is None:
            unary: grpc.UnaryUnaryMultiCallable[bytes, bytes] = self._channel.unary_unary(call.path)
            response, ended = unary.with_call(call.request, timeout, metadata)
            return self.traffic.unary_reply(response, ended.initial_metadata())
        # A blocking unary call cannot be cancelled, and a future costs a thread. On the wire, a
        # stream of one response is the same.
        stub: grpc.UnaryStreamMultiCallable[bytes, bytes] = self._channel.unary_stream(call.path)
        rpc = stub(call.request, timeout, metadata)

        def check_reply(now: float) -> float:
            if _has_headers(rpc):
                call.reply_begins()
            return check(now)

        call.check = check_reply
        try:
            with self._watchdog.guard(call, rpc.cancel):
                [response] = rpc
        finally:
            call.check = None  # Breaks the reference cycle.
        return self.traffic.unary_reply(response, rpc.initial_metadata())

    def watch(self, path: str, request: bytes, metadata: Metadata) -> Stream:
        def start(channel: grpc.Channel) -> Stream:
            stub: grpc.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream(path)
            return Stream(stub(request, None, (*self._dialer.login, *metadata)), self._watchdog)

        return self._watches.place(self._dial, start)

    def close(self) -> None:
        self._is_closed = True
        end_rests(self._channel)
        for channel in (self._channel, *self._watches.channels()):
            channel.close()
