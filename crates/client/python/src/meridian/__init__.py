"""The Python client for Meridian. See docs/sdks.md."""

from meridian.client import Client, Session
from meridian.errors import (
    AuthenticationError,
    ConflictError,
    CursorExpiredError,
    Effect,
    ForbiddenError,
    InvalidRequestError,
    MeridianError,
    NoAnswerError,
    NotReachedError,
    OverloadedError,
    RequestTimeoutError,
    SiblingsError,
    UnavailableError,
    UnknownTableError,
    UnsupportedError,
)
from meridian.merge_fault import MergeFault, MergeFaultWarning
from meridian.security import Tls
from meridian.table import Table
from meridian.values import Action, Consistency, KnownNode, Row, Value
from meridian.watch import Change, Checkpoint, Watch

__all__ = [
    "Action",
    "AuthenticationError",
    "Change",
    "Checkpoint",
    "Client",
    "ConflictError",
    "Consistency",
    "CursorExpiredError",
    "Effect",
    "ForbiddenError",
    "InvalidRequestError",
    "KnownNode",
    "MergeFault",
    "MergeFaultWarning",
    "MeridianError",
    "NoAnswerError",
    "NotReachedError",
    "OverloadedError",
    "RequestTimeoutError",
    "Row",
    "Session",
    "SiblingsError",
    "Table",
    "Tls",
    "UnavailableError",
    "UnknownTableError",
    "UnsupportedError",
    "Value",
    "Watch",
]
