"""The calls that list and resolve conflicts."""

from meridian._repeat import Repeat
from meridian.aio._caller import Caller
from meridian.conflicts import ConflictPage, _conflict_page
from meridian.v1 import operations_pb2 as admin
from meridian.values import Consistency


async def list_conflicts(
    caller: Caller, table: str, level: Consistency, cursor: str | None
) -> ConflictPage:
    request = admin.ListConflictsRequest(table=table, consistency=level.name, cursor=cursor)
    page = await caller.call("Operations/ListConflicts", request, admin.ListConflictsResponse)
    return _conflict_page(page)


async def resolve_conflict(
    caller: Caller, table: str, level: Consistency, conflict_id: str, keep: tuple[int, ...]
) -> None:
    request = admin.ResolveConflictRequest(
        table=table, consistency=level.name, id=conflict_id, keep=keep
    )
    method, response = "Operations/ResolveConflict", admin.ResolveConflictResponse
    await caller.call(method, request, response, writes=True, repeat=Repeat.NEVER)
