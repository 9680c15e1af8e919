"""The blocking form of `meridian.aio.client`."""

from meridian._sync.client import Client, Session

__all__ = ["Client", "Session"]
