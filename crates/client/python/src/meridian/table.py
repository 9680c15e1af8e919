"""The blocking form of `meridian.aio.table`."""

from meridian._sync.table import Table

__all__ = ["Table"]
