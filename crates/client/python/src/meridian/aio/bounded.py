"""Counters that never go below a bound."""

from dataclasses import dataclass

from meridian._repeat import Repeat
from meridian._write_id import new_write_id
from meridian.aio._key import Key
from meridian.v1 import bounded_pb2 as pb
from meridian.values import BoundedResult, BoundedState, Refusal

_REFUSALS = {
    pb.BOUNDED_REFUSAL_NONE: None,
    pb.BOUNDED_REFUSAL_SOLD_OUT: Refusal.SOLD_OUT,
    pb.BOUNDED_REFUSAL_NONE_LEFT_HERE: Refusal.NONE_LEFT_HERE,
}


@dataclass(frozen=True)
class BoundedCounter:
    """A counter of which each datacenter spends only its share."""

    _key: Key

    async def get(self) -> BoundedState | None:
        key = self._key
        request = pb.GetBoundedRequest(
            table=key.table, key=key.name, consistency=key.consistency.value
        )
        got = await key.caller.call(
            "BoundedCounters/Get", request, pb.BoundedResponse, table=key.table, key=key.name
        )
        if not got.exists:
            return None
        return BoundedState(got.value, got.bound, got.available, dict(got.shares))

    async def increment(self, amount: int = 1, *, bound: int | None = None) -> BoundedResult:
        """A missing counter starts at `bound`, by default 0. An existing one must have `bound`."""
        if amount < 0:
            raise ValueError("amount cannot be negative; use decrement")
        return await self._add(amount, bound)

    async def decrement(self, amount: int = 1, *, local: bool = False) -> BoundedResult:
        """Takes the whole amount or nothing. A refusal is a false result, not an error.

        If this datacenter's share is too small, it waits for more, unless `local` is set.
        """
        if amount < 1:
            raise ValueError("amount must be positive")
        return await self._add(-amount, None, local=local)

    async def _add(self, amount: int, bound: int | None, *, local: bool = False) -> BoundedResult:
        key = self._key
        request = pb.AddBoundedRequest(
            table=key.table,
            key=key.name,
            consistency=key.consistency.value,
            amount=amount,
            bound=bound,
            local=local,
            write_id=new_write_id(),
        )
        done = await key.caller.call(
            "BoundedCounters/Add",
            request,
            pb.BoundedResponse,
            table=key.table,
            key=key.name,
            writes=True,
            repeat=Repeat.by_write_id(request.consistency),
        )
        return BoundedResult(_REFUSALS[done.refusal], done.value, done.available)
