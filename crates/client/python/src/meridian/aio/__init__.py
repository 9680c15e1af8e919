"""The client for asyncio. Its arguments, results and errors are those of `meridian`.

The build generates the blocking client from this package; see hatch_build.py.
"""

from meridian.aio.bounded import BoundedCounter
from meridian.aio.client import Client, Session
from meridian.aio.datatypes import (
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
from meridian.aio.indexes import Index
from meridian.aio.lists import List
from meridian.aio.partition import Partition
from meridian.aio.table import Table
from meridian.aio.watch import Watch

__all__ = [
    "BoundedCounter",
    "Client",
    "Counter",
    "Flag",
    "GrowOnlyCounter",
    "GrowOnlySet",
    "HyperLogLog",
    "Index",
    "List",
    "Map",
    "Partition",
    "Register",
    "Session",
    "Set",
    "SortedSet",
    "Table",
    "Watch",
]
