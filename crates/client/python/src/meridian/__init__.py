"""The Python client for Meridian. See docs/sdks.md."""

from meridian import aio
from meridian._sync.datatypes import (
    Counter,
    Flag,
    GrowOnlyCounter,
    GrowOnlySet,
    HyperLogLog,
    Map,
    Register,
    Set,
    SortedSet,
)
from meridian._sync.lists import List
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
    WrongTypeError,
)
from meridian.merge_fault import MergeFault, MergeFaultWarning
from meridian.security import Tls
from meridian.table import Table
from meridian.values import Action, Consistency, Delete, KnownNode, Put, Row, Value
from meridian.watch import Change, Checkpoint, Watch

__all__ = [
    "Action",
    "AuthenticationError",
    "Change",
    "Checkpoint",
    "Client",
    "ConflictError",
    "Consistency",
    "Counter",
    "CursorExpiredError",
    "Delete",
    "Effect",
    "Flag",
    "ForbiddenError",
    "GrowOnlyCounter",
    "GrowOnlySet",
    "HyperLogLog",
    "InvalidRequestError",
    "KnownNode",
    "List",
    "Map",
    "MergeFault",
    "MergeFaultWarning",
    "MeridianError",
    "NoAnswerError",
    "NotReachedError",
    "OverloadedError",
    "Put",
    "Register",
    "RequestTimeoutError",
    "Row",
    "Session",
    "Set",
    "SiblingsError",
    "SortedSet",
    "Table",
    "Tls",
    "UnavailableError",
    "UnknownTableError",
    "UnsupportedError",
    "Value",
    "Watch",
    "WrongTypeError",
    "aio",
]
