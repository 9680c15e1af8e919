"""How the blocking client waits. `_async_io` has the same names."""

import threading
import time
from collections.abc import Callable
from typing import Generic, TypeVar

import grpc
from google.protobuf.message import Message

from meridian._dialer import Dialer, Metadata, Response

First = TypeVar("First")
Second = TypeVar("Second")
Result = TypeVar("Result")
Function = Callable[[First, Second], Result]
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

    def wait(self) -> None:
        self._thread.join()


class Background:
    def start(self, work: Work) -> Job:
        thread = threading.Thread(target=work, name="meridian-discovery", daemon=True)
        thread.start()
        return Job(thread)

    def close(self) -> None:
        """The threads end by themselves once their channels are closed."""


class Stream(Generic[Response]):
    def __init__(self, call: "grpc._CallIterator[Response]") -> None:
        self._call = call

    def read(self) -> Response | None:
        return next(self._call, None)

    def cancel(self) -> None:
        self._call.cancel()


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
    ) -> tuple[Response, Metadata]:
        stub: grpc.UnaryUnaryMultiCallable[Message, Response]
        stub = self._channel.unary_unary(path, type(request).SerializeToString, response.FromString)
        result, call = stub.with_call(request, timeout, metadata=tuple(metadata))
        return result, call.initial_metadata() or ()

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
