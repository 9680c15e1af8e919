"""The blocking form of `meridian.aio.watch`."""

from meridian._sync.watch import Watch
from meridian.events import Change, Checkpoint

__all__ = ["Change", "Checkpoint", "Watch"]
