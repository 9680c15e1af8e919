"""Errors, each of which says whether data may have changed."""

import enum
import re
from collections.abc import Sequence

import grpc
from google.rpc import status_pb2

from meridian.v1 import client_pb2
from meridian.v1.calls_pb2 import CallFailure


class Effect(enum.Enum):
    """What a failed call did to the data."""

    NOT_APPLIED = "not_applied"
    """Nothing was written, and nothing will be."""
    UNKNOWN = "unknown"
    """The write may have been applied, or may still be."""


class MeridianError(Exception):
    """A failed call. `code` is the `MER-nnnn` of docs/reference/errors.md, if a node sent one."""

    _detail: client_pb2.ErrorDetail | None = None

    def __init__(
        self,
        message: str,
        *,
        effect: Effect = Effect.NOT_APPLIED,
        code: str | None = None,
        retryable: bool = False,
    ) -> None:
        super().__init__(message)
        self.effect = effect
        self.code = code
        self.retryable = retryable


class NotReachedError(MeridianError):
    """No node was reachable, so the request was not sent."""


class NoAnswerError(MeridianError):
    """The request was sent, but no response arrived."""


class InvalidRequestError(MeridianError):
    """An argument, key, context, session token or consistency level was refused."""


class UnknownTableError(MeridianError):
    """The table does not exist."""


class SiblingsError(MeridianError):
    """The key has siblings where one value is needed, or too many to add another."""


class WrongTypeError(MeridianError):
    """The key or field holds another data type."""


class AuthenticationError(MeridianError):
    """The login is missing, wrong or throttled."""


class ForbiddenError(MeridianError):
    """The user lacks a role."""


class UnavailableError(MeridianError):
    """Too few replicas are alive for the consistency level."""


class RequestTimeoutError(MeridianError):
    """Too few replicas responded in time."""


class OverloadedError(MeridianError):
    """The node rejected the request to protect itself."""


class ConflictError(MeridianError):
    """Other writers kept changing the key until an update timed out."""


class BatchError(MeridianError):
    """Some keys of `batch` or `multi_get` failed. `NOT_APPLIED` means that nothing was written."""

    results: Sequence[object] = ()
    """The result or the `MeridianError` of each key, in order."""


class CursorExpiredError(MeridianError):
    """The changes since a watch cursor are gone. Start again with `initial=True`."""


class PartialContextError(MeridianError):
    """The table refuses a context that covers only part of a final fold. Read the key again."""


class UnsupportedError(MeridianError):
    """The node is too old for the request, or the address is not a client listener."""


_BY_CODE: dict[str, type[MeridianError]] = {
    "MER-0001": AuthenticationError,
    "MER-0002": InvalidRequestError,
    "MER-0003": InvalidRequestError,
    "MER-0010": ForbiddenError,
    "MER-0011": AuthenticationError,
    "MER-1001": InvalidRequestError,
    "MER-1002": InvalidRequestError,
    "MER-1003": InvalidRequestError,
    "MER-1004": UnknownTableError,
    "MER-1006": InvalidRequestError,
    "MER-1007": SiblingsError,
    "MER-1008": InvalidRequestError,
    "MER-1010": WrongTypeError,
    "MER-1012": CursorExpiredError,
    "MER-1013": PartialContextError,
    "MER-2001": UnavailableError,
    "MER-2002": RequestTimeoutError,
    "MER-2004": OverloadedError,
}

_LOCAL_LEVELS = (
    client_pb2.CONSISTENCY_LOCAL_ONE,
    client_pb2.CONSISTENCY_LOCAL_QUORUM,
    client_pb2.CONSISTENCY_LOCAL_SERIAL,
)

# A listener refuses a request without details, in this form.
_REFUSAL = re.compile(r"(MER-\d{4}) not_applied: ")

# gRPC has no status code for a request that it never sent, only these messages. Any other wording
# counts as an unknown effect, which is the safe side.
_NOT_SENT = ("failed to connect to all addresses", "DNS resolution failed", "errors resolving")

_STATUSES = {it.value[0]: it for it in grpc.StatusCode}


def _from_failure(failure: CallFailure, address: str, *, writes: bool) -> MeridianError:
    status, message = _STATUSES.get(failure.code), failure.message
    detail = _detail(failure)
    if detail is not None:
        return _from_detail(detail)
    if refusal := _REFUSAL.match(message):
        return _BY_CODE.get(refusal[1], MeridianError)(message, code=refusal[1])
    if status == grpc.StatusCode.UNIMPLEMENTED:
        return UnsupportedError(f"{address} does not know the gRPC method; is the node too old?")
    if status == grpc.StatusCode.UNAUTHENTICATED:
        return AuthenticationError(f"{address} refused the login: {message}")
    if status == grpc.StatusCode.UNAVAILABLE and message.startswith(_NOT_SENT):
        return NotReachedError(f"{address}: {message}", retryable=True)
    too_large = (grpc.StatusCode.OUT_OF_RANGE, grpc.StatusCode.RESOURCE_EXHAUSTED)
    return _no_answer(address, message, writes=writes, retryable=status not in too_large)


def _no_answer(address: str, message: str, *, writes: bool, retryable: bool) -> MeridianError:
    return NoAnswerError(
        f"{address} did not answer: {message}" + ("; the write may have been applied" * writes),
        effect=Effect.UNKNOWN if writes else Effect.NOT_APPLIED,
        retryable=retryable,
    )


def _from_detail(
    detail: client_pb2.ErrorDetail, earlier: Effect = Effect.NOT_APPLIED
) -> MeridianError:
    """`earlier` is the effect of previous attempts, which the node knows nothing about."""
    is_clean = detail.effect == client_pb2.EFFECT_NOT_APPLIED and earlier is Effect.NOT_APPLIED
    effect = Effect.NOT_APPLIED if is_clean else Effect.UNKNOWN
    error = _BY_CODE.get(detail.code, MeridianError)(
        f"{detail.code} {effect.value}: {detail.message}",
        effect=effect,
        code=detail.code,
        retryable=detail.retryable,
    )
    error._detail = detail
    return error


def _batch_results[T](results: Sequence[T | MeridianError]) -> list[T]:
    """Raises if a key failed, because an error in the list would count as true."""
    errors = [it for it in results if isinstance(it, MeridianError)]
    others = [it for it in results if not isinstance(it, MeridianError)]
    if not errors:
        return others
    has_written = any(it is True for it in others)
    is_clean = not has_written and all(it.effect is Effect.NOT_APPLIED for it in errors)
    error = BatchError(
        f"{len(errors)} of {len(results)} keys failed: {errors[0]}",
        effect=Effect.NOT_APPLIED if is_clean else Effect.UNKNOWN,
        retryable=all(it.retryable for it in errors),
    )
    error.results = results
    raise error from errors[0]


def _lacks_quorum(error: MeridianError) -> bool:
    """Whether the node reaches too few of the replicas in its own datacenter."""
    if error._detail is None:
        return False
    cause = error._detail.unavailable
    return cause.level in _LOCAL_LEVELS and all(it.replicas for it in cause.missing)


def _lacks_keyspace(error: MeridianError) -> bool:
    missing = client_pb2.ErrorDetail.CatalogRefused.KIND_NO_KEYSPACE
    return error._detail is not None and error._detail.catalog.kind == missing


def _detail(failure: CallFailure) -> client_pb2.ErrorDetail | None:
    detail = client_pb2.ErrorDetail()
    packed = status_pb2.Status.FromString(failure.details).details
    return detail if any(it.Unpack(detail) for it in packed) else None
