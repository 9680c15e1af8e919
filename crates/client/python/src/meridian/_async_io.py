"""How the asyncio client waits. `_blocking_io` has the same names."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Generic, TypeVar, cast

import grpc
import grpc.aio
from google.protobuf.message import Message

from meridian._dialer import CHECK_AFTER, CHECK_EVERY, Check, Dialer, Metadata, Response

First = TypeVar("First")
Second = TypeVar("Second")
Result = TypeVar("Result")
Function = Callable[[First, Second], Awaitable[Result]]
Send = Callable[[First, float, Check | None], Awaitable[Result]]
Work = Callable[[], Coroutine[object, None, object]]

Semaphore = asyncio.Semaphore
sleep = asyncio.sleep


def run_if_blocking(work: Work) -> None:
    """A constructor cannot await, so the work is left to the object's first use."""


class Job:
    def __init__(self, task: asyncio.Task[object]) -> None:
        self._task = task

    def is_done(self) -> bool:
        return self._task.done()

    async def wait(self, timeout: float) -> None:
        # Unlike a plain await, this lets the job outlive a cancelled caller.
        await asyncio.wait([self._task], timeout=timeout)


class Background:
    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[object]] = set()

    def start(self, work: Work) -> Job:
        task = asyncio.create_task(work(), name="meridian-discovery")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return Job(task)

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


def _closed() -> grpc.RpcError:
    """Replaces the `CancelledError` of a closed call, which would cancel the caller's task."""
    empty = grpc.aio.Metadata()
    return grpc.aio.AioRpcError(grpc.StatusCode.CANCELLED, empty, empty, "closed by the client")


async def _wait(task: asyncio.Future[Result], timeout: float | None, check: Check | None) -> Result:
    """Leaves the task running if the wait ends early."""
    async with asyncio.timeout(timeout):
        await asyncio.wait([task], timeout=CHECK_AFTER if check else None)
        while check and not task.done():
            check()
            await asyncio.wait([task], timeout=CHECK_EVERY)
    return task.result()


class Stream(Generic[Response]):
    def __init__(self, call: "grpc.aio.UnaryStreamCall[Message, Response]") -> None:
        self._call = call
        self._reading: asyncio.Task[Response | grpc.RpcError | None] | None = None

    async def read(self, timeout: float, check: Check | None) -> Response | None:
        # Cancelling gRPC's read would end the stream, so a cancelled caller leaves it to the next.
        self._reading = self._reading or asyncio.create_task(self._read())
        result = await _wait(self._reading, timeout, check)
        self._reading = None
        if isinstance(result, grpc.RpcError):
            raise result
        return result

    async def _read(self) -> Response | grpc.RpcError | None:
        try:
            message = await self._call.read()
        except grpc.RpcError as error:
            return error
        except asyncio.CancelledError:
            return _closed()
        return cast(Response, message) if isinstance(message, Message) else None

    def cancel(self) -> None:
        self._call.cancel()


class Channel:
    def __init__(self, address: str, dialer: Dialer) -> None:
        self._address = address
        self._dialer = dialer
        self._channel: grpc.aio.Channel | None = None
        self._is_closed = False

    def _open(self) -> grpc.aio.Channel:
        if self._is_closed:
            raise ValueError("the client is closed")
        # A channel belongs to the event loop that creates it.
        if self._channel is None:
            self._channel = self._dialer.open(
                self._address, grpc.aio.insecure_channel, grpc.aio.secure_channel
            )
        return self._channel

    async def call(
        self,
        path: str,
        request: Message,
        response: type[Response],
        timeout: float,
        metadata: Metadata,
        check: Check | None,
    ) -> tuple[Response, Metadata]:
        stub: grpc.aio.UnaryUnaryMultiCallable[Message, Response]
        stub = self._open().unary_unary(path, type(request).SerializeToString, response.FromString)
        call = stub(request, timeout=timeout, metadata=tuple(metadata))
        try:
            if check is not None:
                ended: asyncio.Future[None] = asyncio.Future()
                call.add_done_callback(lambda _: ended.set_result(None))
                await _wait(ended, None, check)
            return await call, cast(Metadata, tuple(await call.initial_metadata()))
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if self._is_closed and task is not None and not task.cancelling():
                raise _closed() from None
            raise
        finally:
            call.cancel()

    def stream(
        self, path: str, request: Message, response: type[Response], metadata: Metadata
    ) -> Stream[Response]:
        stub: grpc.aio.UnaryStreamMultiCallable[Message, Response]
        stub = self._open().unary_stream(path, type(request).SerializeToString, response.FromString)
        return Stream(stub(request, metadata=tuple(metadata)))

    async def close(self) -> None:
        self._is_closed = True
        if self._channel is not None:
            await self._channel.close(None)
