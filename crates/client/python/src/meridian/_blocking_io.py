"""How the blocking client waits. `_async_io` has the same names."""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Generic, TypeVar

import grpc
from google.protobuf.message import Message

from meridian._dialer import CHECK_AFTER, CHECK_EVERY, Check, Dialer, Metadata, Response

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
class _Wait:
    cancel: Callable[[], object]
    check: Check | None
    check_at: float
    deadline: float
    error: Exception | None = None

    def inspect(self, now: float) -> None:
        try:
            if now >= self.deadline:
                raise TimeoutError
            if self.check is not None and now >= self.check_at:
                self.check_at = now + CHECK_EVERY
                self.check()
        except Exception as error:
            self.error, self.check = error, None
            self.cancel()


class _Watchdog:
    """Cancels blocked reads from one thread, which runs only while there are any."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._waits: set[_Wait] = set()
        self._is_running = False

    @contextlib.contextmanager
    def guard(
        self, cancel: Callable[[], object], timeout: float, check: Check | None
    ) -> Iterator[None]:
        now = time.monotonic()
        wait = _Wait(cancel, check, now + CHECK_AFTER, now + timeout)
        with self._lock:
            if not self._is_running:
                threading.Thread(target=self._run, name="meridian-watchdog", daemon=True).start()
                self._is_running = True
            self._waits.add(wait)
        try:
            yield
        except grpc.RpcError as error:
            raise wait.error or error from None
        finally:
            with self._lock:
                self._waits.remove(wait)

    def _run(self) -> None:
        pause = CHECK_AFTER
        while True:
            time.sleep(pause)
            with self._lock:
                if not (waits := list(self._waits)):
                    self._is_running = False
                    return
            now = time.monotonic()
            for wait in waits:
                wait.inspect(now)
            pause = min((it.check_at - now for it in waits if it.check), default=CHECK_AFTER)


class Stream(Generic[Response]):
    def __init__(self, call: "grpc._CallIterator[Response]", watchdog: _Watchdog) -> None:
        self._call = call
        self._watchdog = watchdog

    def read(self, timeout: float, check: Check | None) -> Response | None:
        with self._watchdog.guard(self.cancel, timeout, check):
            return next(self._call, None)

    def cancel(self) -> None:
        self._call.cancel()


class Channel:
    def __init__(self, address: str, dialer: Dialer) -> None:
        self._channel = dialer.open(address, grpc.insecure_channel, grpc.secure_channel)
        self._watchdog = _Watchdog()

    def call(
        self,
        path: str,
        request: Message,
        response: type[Response],
        timeout: float,
        metadata: Metadata,
        check: Check | None,
    ) -> tuple[Response, Metadata]:
        codec = type(request).SerializeToString, response.FromString
        if check is None:
            unary: grpc.UnaryUnaryMultiCallable[Message, Response]
            unary = self._channel.unary_unary(path, *codec)
            result, ended = unary.with_call(request, timeout, metadata=tuple(metadata))
            return result, ended.initial_metadata() or ()
        # A blocking unary call cannot be cancelled, and a future costs a thread. On the wire, a
        # stream of one response is the same.
        stub: grpc.UnaryStreamMultiCallable[Message, Response]
        stub = self._channel.unary_stream(path, *codec)
        call = stub(request, timeout, metadata=tuple(metadata))
        with self._watchdog.guard(call.cancel, float("inf"), check):
            [result] = call
        return result, call.initial_metadata() or ()

    def stream(
        self, path: str, request: Message, response: type[Response], metadata: Metadata
    ) -> Stream[Response]:
        stub: grpc.UnaryStreamMultiCallable[Message, Response]
        stub = self._channel.unary_stream(
            path, type(request).SerializeToString, response.FromString
        )
        return Stream(stub(request, metadata=tuple(metadata)), self._watchdog)

    def close(self) -> None:
        self._channel.close()
