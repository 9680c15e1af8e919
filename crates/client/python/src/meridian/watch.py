"""Streams the changes of a key, a prefix or a table."""

import time
from dataclasses import dataclass
from typing import Self

import grpc

from meridian._caller import PAUSE_SECONDS, Caller
from meridian._node import Node
from meridian.errors import MeridianError, NoAnswerError
from meridian.merge_fault import MergeFault
from meridian.v1.client_pb2 import ReadKeyResponse
from meridian.v1.watch_pb2 import KeyChange, WatchEvent, WatchRequest
from meridian.values import Data, Value, _encode, _values


@dataclass(frozen=True)
class Change:
    """The state of a key after one or more writes."""

    key: bytes
    deleted: bool
    values: tuple[Value, ...]
    """Its value or siblings, in a table that is not typed."""
    typed: ReadKeyResponse | None
    """Its first 1,000 elements, in a typed table."""
    merge_fault: MergeFault | None = None
    """Set if the table's merge function failed, so that `values` is the fallback."""


@dataclass(frozen=True)
class Checkpoint:
    """A position from which `Table.watch` can resume, on any node."""

    cursor: bytes
    initial_done: bool
    """False until all existing keys that `initial` asked for have been delivered."""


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
    ) -> None:
        self._request = WatchRequest(table=table, cursor=cursor, initial=initial)
        if key is not None and prefix is not None:
            raise ValueError("give a key or a prefix, not both")
        if key is not None:
            self._request.key = _encode(key)
        if prefix is not None:
            self._request.prefix = _encode(prefix)
        self._caller = caller
        self._is_closed = False
        self._stream: tuple[Node, grpc._CallIterator[WatchEvent]] | None = None
        # The first event shows that the node accepted the watch and reports all later writes.
        self._first: WatchEvent | None = self._open()

    def _open(self) -> WatchEvent:
        def attempt(node: Node, _timeout: float) -> WatchEvent:
            stub: grpc.UnaryStreamMultiCallable[WatchRequest, WatchEvent]
            stub = node.channel.unary_stream(
                "/meridian.v1.Watcher/Watch", WatchRequest.SerializeToString, WatchEvent.FromString
            )
            self._stream = node, stub(self._request, metadata=tuple(node.login))
            return self._receive(*self._stream)

        key = self._request.key if self._request.HasField("key") else None
        return self._caller.retry(attempt, self._request.table, key, repeatable=True)

    def _receive(self, node: Node, stream: "grpc._CallIterator[WatchEvent]") -> WatchEvent:
        try:
            if self._is_closed:
                stream.cancel()
            return next(stream)
        except StopIteration:
            self._stream = None
            raise NoAnswerError(f"{node.address} ended the watch", retryable=True) from None
        except grpc.RpcError as cause:
            self._stream = None
            if self._is_closed or self._caller.router.is_closed:
                self._is_closed = True
                return WatchEvent()
            raise node.error(cause, writes=False) from None

    def _next_event(self) -> WatchEvent:
        if self._first is not None:
            event, self._first = self._first, None
            return event
        if self._stream is not None:
            try:
                return self._receive(*self._stream)
            except MeridianError as error:
                if not error.retryable:
                    raise
            time.sleep(PAUSE_SECONDS)
        return self._open()

    def __next__(self) -> Change | Checkpoint:
        while not self._is_closed:
            event = self._next_event()
            if event.HasField("change"):
                return _change(event.change)
            if event.HasField("checkpoint"):
                self._request.cursor = event.checkpoint.cursor
                return Checkpoint(event.checkpoint.cursor, event.checkpoint.initial_done)
        raise StopIteration

    def close(self) -> None:
        """Ends the iteration. Another thread may call this."""
        self._is_closed = True
        if (stream := self._stream) is not None:
            stream[1].cancel()

    def __iter__(self) -> Self:
        return self

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _change(change: KeyChange) -> Change:
    typed = change.typed if change.HasField("typed") else None
    fault = None
    if change.HasField("merge_fault"):
        fault = MergeFault(change.merge_fault.function, change.merge_fault.reason, change.key)
    values = _values(change.plain.values)
    return Change(change.key, change.HasField("deleted"), values, typed, fault)
