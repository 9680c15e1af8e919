"""The connection to one address, and whether it works."""

import time
from typing import NamedTuple, TypeVar

import grpc
from google.protobuf.message import DecodeError, Message

from meridian import _async_io as io
from meridian._call import Call, failed
from meridian._dialer import Dialer
from meridian.errors import (
    MeridianError,
    NoAnswerError,
    NotReachedError,
    _from_failure,
    _no_answer,
)
from meridian.v1.calls_pb2 import CallFailure, CallReply

Response = TypeVar("Response", bound=Message)

AVOID_SECONDS = 10.0
POLL_SECONDS = 0.01
_SILENCE_SECONDS = 0.2
STOPPING = "MER-2005"


class Identity(NamedTuple):
    """What the process at the other end of a connection says about itself."""

    cluster_id: str
    name: str
    datacenter: str

    def matches(self, other: Identity | None) -> bool:
        if other is None or (self.name, self.datacenter) != (other.name, other.datacenter):
            return False
        # A cluster has two IDs while it changes its secret.
        return not set(self.cluster_id.split("+")).isdisjoint(other.cluster_id.split("+"))


def is_address(text: str) -> bool:
    host, _, port = text.rpartition(":")
    is_port = port.isascii() and port.isdecimal() and 0 < int(port) < 65536
    return is_port and bool(host) and not any(it.isspace() or it in "/?#" for it in host)


class Probe:
    """One request for a node's identity, which any answer shows to be alive."""

    job: io.Job

    def __init__(self) -> None:
        self.started = time.monotonic()
        self.is_answered = False


class Node:
    """A given endpoint, or an advertised address that must report the `expected` identity."""

    def __init__(self, address: str, dialer: Dialer, expected: Identity | None = None) -> None:
        self.address = address
        self.expected = expected
        self.identity: Identity | None = None
        """Set only if it matches `expected`."""
        self.datacenter = expected.datacenter if expected else None
        self.is_up = True
        self.failure: str | None = None
        self.is_alive = False
        """Whether it has answered a probe since it last failed."""
        self.fastest_probe: float | None = None
        self.probe: Probe | None = None
        self._avoided_until = 0.0
        # The channel connects on its first call.
        self.channel = io.Channel(address, dialer)

    def is_avoided(self) -> bool:
        return time.monotonic() < self._avoided_until

    def avoid(self) -> None:
        self._avoided_until = time.monotonic() + AVOID_SECONDS

    def patience(self, at_least: float = 0.0) -> float:
        """How long a probe may take before the node counts as silent."""
        return max(at_least, _SILENCE_SECONDS + 2 * (self.fastest_probe or 0.0))

    def is_ready(self) -> bool:
        """Whether a request need not wait for a connection that may never come."""
        is_known = self.identity is not None or self.expected is None
        return is_known and time.monotonic() >= self._avoided_until

    def fail(self, why: str) -> None:
        self.identity, self.failure, self.is_alive = None, why, False
        self.avoid()

    def silent(self, *, writes: bool) -> MeridianError:
        """Avoids the node, and returns the error of a request that it has left unanswered."""
        self.fail(f"{self.address} is silent")
        return _no_answer(self.address, "the node is silent", writes=writes, retryable=True)

    def error(self, cause: CallFailure, *, writes: bool) -> MeridianError:
        """Translates a gRPC error, and avoids the node if it is gone."""
        error = _from_failure(cause, self.address, writes=writes)
        if isinstance(error, NotReachedError | NoAnswerError) or error.code == STOPPING:
            self.fail(str(error))
        return error

    async def call(self, call: Call, response: type[Response]) -> tuple[Response, CallReply]:
        try:
            reply = await self.channel.call(call)
            if not reply.HasField("failure"):
                return response.FromString(reply.response), reply
        except TimeoutError:
            reply = failed(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")
        except DecodeError as error:
            reply = failed(grpc.StatusCode.INTERNAL, str(error))
        raise self.error(reply.failure, writes=call.writes)
