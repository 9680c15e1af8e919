"""How the asyncio client waits. `_blocking_io` has the same names."""

import asyncio
import contextlib
import math
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import TypeVar

import grpc
import grpc.aio

from meridian._call import Call, Check, Metadata, Traffic, Wait, failed, failed_rpc
from meridian._call_stream import NOT_DATA, PATH, CallStream, CallStreams
from meridian._dialer import Dialer, WatchChannels
from meridian.v1.calls_pb2 import CallReply

First = TypeVar("First")
Second = TypeVar("Second")
Result = TypeVar("Result")
Function = Callable[[First, Second], Awaitable[Result]]
Send = Callable[[First, float, Check | None], Awaitable[Result]]
Work = Callable[[], Coroutine[object, None, object]]

Semaphore = asyncio.Semaphore
sleep = asyncio.sleep

_TICK_SECONDS = 0.01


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
        return Job(self.spawn(work(), "meridian-discovery"))

    def spawn(self, work: Coroutine[object, None, Result], name: str) -> asyncio.Task[Result]:
        task = asyncio.create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


def _closed() -> grpc.RpcError:
    """Replaces the `CancelledError` of a closed call, which would cancel the caller's task."""
    empty = grpc.aio.Metadata()
    return grpc.aio.AioRpcError(grpc.StatusCode.CANCELLED, empty, empty, "closed by the client")


class _Signal(asyncio.Future[None]):
    def wake(self, _: object = None) -> None:
        if not self.done():
            self.set_result(None)


class _Watchdog:
    """Ends waits from one timer, which costs less than one for each."""

    def __init__(self) -> None:
        self._waits: dict[_Signal, Wait] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._due = math.inf

    async def wait(self, wait: Wait, signal: _Signal) -> None:
        self._waits[signal] = wait
        if wait.due < self._due:
            self._schedule(wait.due)
        try:
            await signal
        finally:
            del self._waits[signal]

    async def result(self, wait: Wait, task: asyncio.Task[Result]) -> Result:
        """Leaves the task running if the wait ends early."""
        if not task.done():
            signal = _Signal()
            task.add_done_callback(signal.wake)
            try:
                await self.wait(wait, signal)
            finally:
                task.remove_done_callback(signal.wake)
        if task.cancelled():
            raise _closed()
        return task.result()

    def _schedule(self, due: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._due = due
        self._timer = asyncio.get_running_loop().call_later(due - time.monotonic(), self._inspect)

    def _inspect(self) -> None:
        now, due, self._due = time.monotonic(), math.inf, math.inf
        for signal, wait in list(self._waits.items()):
            try:
                if now >= wait.due and not signal.done():
                    wait.inspect(now)
                due = min(due, wait.due)
            except Exception as error:
                signal.set_exception(error)
        if due < math.inf:
            self._schedule(max(due, now + _TICK_SECONDS))


class Stream:
    def __init__(self, rpc: grpc.aio.UnaryStreamCall[bytes, bytes], watchdog: _Watchdog) -> None:
        self._rpc = rpc
        self._watchdog = watchdog
        self._reading: asyncio.Task[bytes | grpc.RpcError | None] | None = None

    async def read(self, wait: Wait) -> bytes | None:
        # Cancelling gRPC's read would end the stream, so a cancelled caller leaves it to the next.
        self._reading = self._reading or asyncio.create_task(self._read())
        result = await self._watchdog.result(wait, self._reading)
        self._reading = None
        if isinstance(result, grpc.RpcError):
            raise result
        return result

    async def _read(self) -> bytes | grpc.RpcError | None:
        try:
            message = await self._rpc.read()
        except grpc.RpcError as error:
            return error
        return message if isinstance(message, bytes) else None

    def cancel(self) -> None:
        self._rpc.cancel()


async def _write_calls(
    rpc: grpc.aio.StreamStreamCall[bytes, bytes], stream: CallStream, ready: asyncio.Event
) -> None:
    # The reader reports how the stream ended.
    with contextlib.suppress(grpc.RpcError, asyncio.InvalidStateError):
        while (batch := stream.next_batch()) is not None:
            if batch:
                await rpc.write(batch)
            else:
                ready.clear()
                await ready.wait()
        await rpc.done_writing()


async def _read_replies(rpc: grpc.aio.StreamStreamCall[bytes, bytes], stream: CallStream) -> None:
    details = None
    try:
        while isinstance(message := await rpc.read(), bytes):
            stream.receive(message)
    except grpc.RpcError as error:
        details = error.details()
    finally:
        rpc.cancel()
        stream.end(details)


class Channel:
    """The connections to one address."""

    def __init__(self, address: str, dialer: Dialer) -> None:
        self.traffic = Traffic()
        self._address = address
        self._dialer = dialer
        self._is_closed = False
        self._channel: grpc.aio.Channel | None = None
        self._streams = CallStreams()
        self._watches: WatchChannels[grpc.aio.Channel] = WatchChannels()
        self._watchdog = _Watchdog()
        self._background = Background()

    def _check_open(self) -> None:
        if self._is_closed:
            raise ValueError("the client is closed")

    def _dial(self, *, for_watches: bool = True) -> grpc.aio.Channel:
        kinds = grpc.aio.insecure_channel, grpc.aio.secure_channel
        return self._dialer.open(self._address, *kinds, for_watches=for_watches)

    def _open(self) -> grpc.aio.Channel:
        self._check_open()
        # A channel belongs to the event loop that creates it.
        self._channel = self._channel or self._dial(for_watches=False)
        return self._channel

    def _open_stream(self) -> CallStream:
        stub: grpc.aio.StreamStreamMultiCallable[bytes, bytes] = self._open().stream_stream(PATH)
        rpc, ready = stub(metadata=tuple(self._dialer.login)), asyncio.Event()
        stream = CallStream(self.traffic, ready.set, rpc.cancel)
        self._background.spawn(_write_calls(rpc, stream, ready), "meridian-calls")
        self._background.spawn(_read_replies(rpc, stream), "meridian-replies")
        return stream

    async def call(self, call: Call) -> CallReply:
        stream = None if call.path.startswith(NOT_DATA) else self._streams.usable(self._open_stream)
        done = _Signal()
        if stream is not None and (ticket := stream.add(call, done.wake)) is not None:
            try:
                await self._watchdog.wait(call, done)
            except BaseException:
                stream.cancel(ticket)
                raise
            if ticket.reply is not None:
                return ticket.reply
        try:
            self.traffic.transfers.add(call)
            return await self._unary(call)
        except grpc.RpcError as error:
            return failed_rpc(error)
        finally:
            self.traffic.transfers.discard(call)

    async def _unary(self, call: Call) -> CallReply:
        channel, metadata = self._open(), call.metadata(self._dialer.login)
        # Unlike a unary call, a stream of one response shows when that begins.
        stub: grpc.aio.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream(call.path)
        rpc = stub(call.request, timeout=call.unary_timeout(), metadata=metadata)

        async def read() -> CallReply:
            try:
                headers = await rpc.initial_metadata()
                call.reply_begins()
                response = await rpc.read()
                if await rpc.code() != grpc.StatusCode.OK or not isinstance(response, bytes):
                    return failed(grpc.StatusCode.INTERNAL, "the response is incomplete")
            except grpc.RpcError as error:
                return failed_rpc(error)
            return self.traffic.unary_reply(response, headers)

        task = self._background.spawn(read(), "meridian-call")
        try:
            return await self._watchdog.result(call, task)
        except BaseException as error:
            # The read of a cancelled task runs on: 0.1.2 disconnects a client that resets many.
            if call.writes or not isinstance(error, asyncio.CancelledError):
                rpc.cancel()
            raise

    def watch(self, path: str, request: bytes, metadata: Metadata) -> Stream:
        def start(channel: grpc.aio.Channel) -> Stream:
            stub: grpc.aio.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream(path)
            return Stream(stub(request, metadata=(*self._dialer.login, *metadata)), self._watchdog)

        self._check_open()
        return self._watches.place(self._dial, start)

    async def close(self) -> None:
        self._is_closed = True
        for channel in filter(None, (self._channel, *self._watches.channels())):
            await channel.close(None)
        await self._background.close()
