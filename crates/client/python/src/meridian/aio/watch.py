"""Streams the changes of a key, a prefix or a table."""

import time
from typing import Self

import grpc

from meridian import _async_io as io
from meridian._call import Check, Wait, failed_rpc
from meridian.aio._attempts import PAUSE_SECONDS, Attempts, Kind
from meridian.aio._caller import Caller
from meridian.aio._node import Node
from meridian.errors import MeridianError, NoAnswerError, NotReachedError
from meridian.events import Change, Checkpoint, _change
from meridian.v1.watch_pb2 import WatchEvent, WatchRequest
from meridian.values import Data, _encode

# A node sends an event at least every 5 s.
_SILENCE_SECONDS = 6.0


class Watch:
    """An iterator that delivers the latest state of each changed key at least once.

    It resumes on another node by itself. If none is available it raises, and can be iterated again.
    """

    def __init__(
        self,
        caller: Caller,
        table: str,
        key: Data | None,
        prefix: Data | None,
        cursor: bytes | None,
        initial: bool,
        expiries: bool = False,
        deltas: bool = False,
    ) -> None:
        initial, expiries = initial or deltas, expiries or deltas
        self._metadata = [("meridian-watch-deltas", "true")] if deltas else []
        self._request = WatchRequest(table=table, cursor=cursor, initial=initial, expiries=expiries)
        if key is not None and prefix is not None:
            raise ValueError("give a key or a prefix, not both")
        if key is not None:
            self._request.key = _encode(key)
        if prefix is not None:
            self._request.prefix = _encode(prefix)
        self._caller = caller
        self._is_closed = False
        self._stream: tuple[Node, io.Stream] | None = None
        self._failed_node: Node | None = None
        self._waited = 0.0
        self._is_started = False
        self._first: WatchEvent | None = None
        io.run_if_blocking(self._start)

    async def _start(self) -> None:
        if not (self._is_started or self._is_closed):
            # The first event shows that the node accepted the watch and reports all later writes.
            self._first = await self._open()
            self._is_started = True

    async def _open(self) -> WatchEvent:
        async def attempt(node: Node, timeout: float, check: Check | None) -> WatchEvent:
            self._cancel()
            path, request = "/meridian.v1.Watcher/Watch", self._request.SerializeToString()
            stream = node.channel.watch(path, request, self._metadata)
            self._stream, self._waited = (node, stream), 0.0
            first = await self._receive(node, stream, Wait(timeout, check))
            # Later events may have waited in a buffer, so they do not show that the node is alive.
            node.channel.traffic.heard = router.watch_opened_at = time.monotonic()
            return first

        key = self._request.key if self._request.HasField("key") else None
        router, asked_at = self._caller.router, time.monotonic()
        async with router.watch_turns:
            attempts = Attempts(router, Kind.WATCH, self._request.table, key)
            # The wait for a turn counts against the timeout only while no watch opens.
            attempts.deadline = max(asked_at, router.watch_opened_at) + router.policy.timeout
            if time.monotonic() >= attempts.deadline:
                raise NotReachedError("no node has accepted a watch in time", retryable=True)
            return await attempts.run(attempt, self._failed_node)

    async def _receive(self, node: Node, stream: io.Stream, wait: Wait) -> WatchEvent:
        started, event = time.monotonic(), None
        try:
            if self._is_closed:
                stream.cancel()
            if (event := await stream.read(wait)) is not None:
                return WatchEvent.FromString(event)
            raise NoAnswerError(f"{node.address} ended the watch", retryable=True)
        except (grpc.RpcError, TimeoutError, MeridianError) as cause:
            stream.cancel()
            self._stream = None
            if self._is_closed or self._caller.router.is_closed:
                self._is_closed = True
                return WatchEvent()
            if isinstance(cause, grpc.RpcError):
                raise node.error(failed_rpc(cause).failure, writes=False) from None
            if isinstance(cause, TimeoutError):
                raise node.silent(writes=False) from None
            raise
        finally:
            # Cancelled reads add up, so that a reader that polls also notices silence.
            self._waited = self._waited + time.monotonic() - started if event is None else 0.0

    async def _next_event(self) -> WatchEvent:
        if self._first is not None:
            event, self._first = self._first, None
            return event
        if (opened := self._stream) is not None:
            node, stream = opened
            try:
                timeout = max(_SILENCE_SECONDS - self._waited, 0.001)
                return await self._receive(node, stream, Wait(timeout, None))
            except MeridianError as error:
                if not error.retryable:
                    raise
            node.avoid()
            self._failed_node = node
            await io.sleep(PAUSE_SECONDS)
        return await self._open()

    async def __anext__(self) -> Change | Checkpoint:
        await self._start()
        while not self._is_closed:
            event = await self._next_event()
            if event.HasField("change"):
                return _change(event.change)
            if event.HasField("checkpoint"):
                self._request.cursor = event.checkpoint.cursor
                return Checkpoint(event.checkpoint.cursor, event.checkpoint.initial_done)
        raise StopAsyncIteration

    def close(self) -> None:
        """Ends the iteration. Another thread (with asyncio, another task) may call this."""
        self._is_closed = True
        self._cancel()

    def _cancel(self) -> None:
        stream, self._stream = self._stream, None
        if stream is not None:
            stream[1].cancel()

    def __aiter__(self) -> Self:
        return self

    async def __aenter__(self) -> Self:
        try:
            await self._start()
        except BaseException:
            self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
