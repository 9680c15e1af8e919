"""How the blocking client waits. `_async_io` has the same names."""

import contextlib
import queue
import threading
import time
from collections.abc import Callable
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


def _wait(results: queue.SimpleQueue[Result], timeout: float, check: Check | None) -> Result:
    deadline, pause = time.monotonic() + timeout, CHECK_AFTER if check else timeout
    while True:
        with contextlib.suppress(queue.Empty):
            return results.get(timeout=pause)
        if check is None or time.monotonic() >= deadline:
            raise TimeoutError
        check()
        pause = CHECK_EVERY


class Stream(Generic[Response]):
    """Reads on a thread, because gRPC cannot limit the wait for one message."""

    def __init__(self, call: "grpc._CallIterator[Response]") -> None:
        wanted = queue.SimpleQueue[bool]()
        results: queue.SimpleQueue[Response | grpc.RpcError | None] = queue.SimpleQueue()
        self._call, self._wanted, self._results = call, wanted, results

        # It must not refer to the stream, so that dropping the stream ends it.
        def read() -> None:
            try:
                while wanted.get():
                    results.put(next(call, None))
            except grpc.RpcError as error:
                results.put(error)
            finally:
                results.put(None)

        threading.Thread(target=read, name="meridian-watch", daemon=True).start()

    def read(self, timeout: float, check: Check | None) -> Response | None:
        self._wanted.put(True)
        result = _wait(self._results, timeout, check)
        if isinstance(result, grpc.RpcError):
            raise result
        return result

    def cancel(self) -> None:
        self._call.cancel()
        self._wanted.put(False)

    def __del__(self) -> None:
        self._wanted.put(False)


class Channel:
    def __init__(self, address: str, dialer: Dialer) -> None:
        self._channel = dialer.open(address, grpc.insecure_channel, grpc.secure_channel)

    def call(
        self,
        path: str,
        request: Message,
        response: type[Response],
        timeout: float,
        metadata: Metadata,
        check: Check | None,
    ) -> tuple[Response, Metadata]:
        stub: grpc.UnaryUnaryMultiCallable[Message, Response]
        stub = self._channel.unary_unary(path, type(request).SerializeToString, response.FromString)
        if check is None:
            result, call = stub.with_call(request, timeout, metadata=tuple(metadata))
            return result, call.initial_metadata() or ()
        future = stub.future(request, timeout, metadata=tuple(metadata))
        try:
            ended = queue.SimpleQueue[object]()
            future.add_done_callback(ended.put)
            _wait(ended, float("inf"), check)
            return future.result(), future.initial_metadata() or ()
        finally:
            future.cancel()

    def stream(
        self, path: str, request: Message, response: type[Response], metadata: Metadata
    ) -> Stream[Response]:
        stub: grpc.UnaryStreamMultiCallable[Message, Response]
        stub = self._channel.unary_stream(
            path, type(request).SerializeToString, response.FromString
        )
        return Stream(stub(request, metadata=tuple(metadata)))

    def close(self) -> None:
        self._channel.close()
