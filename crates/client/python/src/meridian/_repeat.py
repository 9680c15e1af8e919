"""Which requests may be sent again after an unknown outcome (docs/reference/failover.md)."""

import enum

from google.protobuf.message import Message

from meridian.v1 import client_pb2 as pb
from meridian.v1.batches_pb2 import CommitBatchResponse
from meridian.v1.bounded_pb2 import BOUNDED_REFUSAL_NONE, BoundedResponse
from meridian.v1.items_pb2 import WriteItemsResponse

_SERIAL = (pb.CONSISTENCY_LOCAL_SERIAL, pb.CONSISTENCY_SERIAL)
_OVERLAPPING = (
    pb.CONSISTENCY_LOCAL_QUORUM,
    pb.CONSISTENCY_QUORUM,
    pb.CONSISTENCY_EACH_QUORUM,
    pb.CONSISTENCY_ALL,
    *_SERIAL,
)


class Repeat(enum.Enum):
    NEVER = enum.auto()
    IN_DATACENTER = enum.auto()
    ANYWHERE = enum.auto()

    @staticmethod
    def by_write_id(level: int) -> Repeat:
        """For a write that is safe to repeat only if it meets a replica that knows its id."""
        return Repeat.IN_DATACENTER if level in _OVERLAPPING else Repeat.NEVER

    @staticmethod
    def by_context(level: int, *writes: pb.Write | pb.DeleteRequest) -> Repeat:
        """For puts and deletes, whose causal context is a condition at the serial levels."""
        is_conditional = level in _SERIAL and any(it.HasField("context") for it in writes)
        return Repeat.IN_DATACENTER if is_conditional else Repeat.ANYWHERE


def is_declined(response: Message) -> bool:
    """Whether a write's condition was false, which says nothing about its earlier attempts."""
    if isinstance(response, CommitBatchResponse):
        return not response.applied
    if isinstance(response, BoundedResponse):
        return response.refusal != BOUNDED_REFUSAL_NONE
    return isinstance(response, pb.WriteResponse | WriteItemsResponse) and not response.applied
