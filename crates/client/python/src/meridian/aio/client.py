"""The client and its sessions."""

import dataclasses
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Literal, Self

from meridian import _async_io as io
from meridian._dialer import Dialer
from meridian._repeat import Repeat
from meridian.aio._caller import Caller, SessionState
from meridian.aio._node import is_address
from meridian.aio._router import Policy, Router
from meridian.aio.table import Table
from meridian.errors import MeridianError, _lacks_keyspace
from meridian.security import Tls, _authorization, _credentials
from meridian.v1 import client_pb2, operations_pb2
from meridian.values import Consistency, KnownNode, _millis

_NewTable = client_pb2.CreateTableRequest | operations_pb2.CreateSortedTableRequest


class Client:
    """A connection to a cluster. Forked processes cannot share it.

    Threads can share a `meridian.Client`. Its constructor discovers the nodes and checks the login,
    unless `discover` is false. A `meridian.aio.Client` does so in `async with` or at its first
    call, and belongs to that event loop.

    Args:
        endpoints: gRPC addresses of some nodes, as `host:port`.
        datacenter: The only datacenter that gets requests, apart from `failover`. By default the
            client prefers that of the first endpoint, and also fails over to the other endpoints.
        failover: Datacenters to use, in order, when the preferred one cannot serve a call.
        discover: If false, every call goes to the first endpoint that works.
        user: Logs in with `password`.
        password: The password of `user`, or else the node's `listen.password`.
        token: Logs in with a token instead.
        allow_plaintext_login: Sends the login without `tls` to addresses other than loopback.
            Otherwise such an endpoint is refused, and such a discovered node is not used.
        consistency: The default level of tables.
        timeout: The time limit of a call with its retries, in seconds.
        connect_timeout: The time limit of one connection attempt.
        attempts: The maximum number of attempts per call.
        refresh_interval: The age at which a call fetches the routes again, in the background.
        on_datacenter_change: Gets the old and the new datacenter when the client fails over or
            returns. It must not block, and may run on another thread.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str],
        *,
        datacenter: str | None = None,
        failover: str | Sequence[str] = (),
        discover: bool = True,
        tls: Tls | None = None,
        user: str | None = None,
        password: str | None = None,
        token: str | None = None,
        allow_plaintext_login: bool = False,
        consistency: Consistency = Consistency.LOCAL_QUORUM,
        timeout: float = 5.0,
        connect_timeout: float = 1.0,
        attempts: int = 3,
        refresh_interval: float = 10.0,
        on_datacenter_change: Callable[[str, str], object] | None = None,
    ) -> None:
        addresses = _strings(endpoints)
        if not addresses or not all(map(is_address, addresses)):
            raise ValueError(f"invalid endpoints {endpoints!r}; use one or more host:port")
        if not discover and (datacenter is not None or failover):
            raise ValueError("datacenter and failover need discovery")
        if min(timeout, connect_timeout, attempts, refresh_interval) <= 0:
            raise ValueError("timeouts, attempts and refresh_interval must be positive")
        authorization = _authorization(user, password, token)
        dialer = Dialer(
            credentials=None if tls is None else _credentials(tls),
            server_name=None if tls is None else tls.server_name,
            connect_timeout=connect_timeout,
            login=() if authorization is None else (("authorization", authorization),),
            allow_plaintext_login=allow_plaintext_login,
        )
        for address in addresses:
            if not dialer.may_dial(address):
                raise ValueError(
                    f"{address} would get the password or token in plaintext; "
                    "set tls or allow_plaintext_login"
                )
        policy = Policy(
            discover,
            datacenter,
            _strings(failover),
            refresh_interval,
            timeout,
            connect_timeout,
            attempts,
            on_datacenter_change,
        )
        self._router = Router(addresses, dialer, policy)
        self._caller = Caller(self._router)
        self._consistency = consistency
        io.run_if_blocking(self.__aenter__)

    @property
    def datacenter(self) -> str | None:
        """The preferred datacenter, or None without discovery."""
        return self._router.datacenter if self._router.policy.discovers else None

    @property
    def current_datacenter(self) -> str | None:
        """The datacenter in which calls start, if known. It changes with a failover."""
        return self._router.location.current or self._router.datacenter

    def nodes(self) -> list[KnownNode]:
        """The discovered nodes that advertise a gRPC address, in all datacenters."""
        return self._router.nodes()

    def table(self, name: str) -> Table:
        """A handle for `keyspace.table`. This does not check that the table exists."""
        return Table(self._caller, name, self._consistency)

    async def create_table(
        self,
        name: str,
        *,
        policy: Literal["siblings", "lww", "typed"] | None = None,
        sort_key: bool = False,
        replication: Mapping[str, int] | None = None,
        if_not_exists: bool = False,
        default_ttl: float | None = None,
        compression: Literal["none", "lz4", "snappy", "zstd"] | None = None,
        compaction: Literal["leveled", "size_tiered", "time_window", "hybrid"] | None = None,
        merge: str | None = None,
        on_merge_fault: Literal["siblings", "lww", "error"] | None = None,
        settings: Mapping[str, str] | None = None,
    ) -> Table:
        """Creates `keyspace.table`, and with `replication` its keyspace if that is missing.

        Args:
            policy: The rule for concurrent writes. A new table has `siblings` by default.
            sort_key: Whether each key is a partition of sorted items, which have the `policy`.
            if_not_exists: Accepts an existing table, unless it lacks the given `policy`, `merge`,
                `sort_key` or `default_ttl`.
            default_ttl: The lifetime of values that are written without one, in seconds.
            merge: The name of the merge function that resolves siblings.
            on_merge_fault: What a read returns if that function fails.
            settings: Such as `{"block_size": "16KiB"}`. A second request sets them, also on an
                existing table. If that fails, the table remains.
        """
        options = client_pb2.TableOptions(
            policy=policy and f"CONFLICT_POLICY_{policy.upper()}",
            default_ttl_ms=None if default_ttl is None else _millis(default_ttl),
            compression=compression and f"COMPRESSION_{compression.upper()}",
            compaction=compaction and f"COMPACTION_{compaction.upper()}",
        )
        if merge is not None:
            on_fault = on_merge_fault and f"ON_MERGE_FAULT_{on_merge_fault.upper()}"
            options.merge.CopyFrom(client_pb2.TableMerge(function=merge, on_fault=on_fault))
        elif on_merge_fault is not None:
            raise ValueError("on_merge_fault needs a merge function")
        if sort_key and (policy == "typed" or (policy == "lww" and merge is not None)):
            raise ValueError("items have the policy siblings, lww or a merge function")
        alter = operations_pb2.AlterTableSettingsRequest(table=name, set=settings)
        keyspace, dot, _ = name.partition(".")
        if not dot:
            raise ValueError(f"invalid table name {name!r}; use keyspace.table")
        new: _NewTable = client_pb2.CreateTableRequest(
            name=name, options=options, if_not_exists=if_not_exists
        )
        if sort_key:
            new = operations_pb2.CreateSortedTableRequest(
                table=name,
                policy=policy if merge is None else f"merge:{merge}",
                on_merge_fault=on_merge_fault,
                default_ttl_ms=options.default_ttl_ms or None,
                compression=compression,
                compaction=compaction,
                if_not_exists=if_not_exists,
            )
        # The table goes first, so that an invalid one leaves no new keyspace behind.
        try:
            await self._create(new)
        except MeridianError as error:
            if not _lacks_keyspace(error):
                raise
            await self._declare_keyspace(keyspace, replication)
            await self._create(new)
        else:
            if replication:
                await self._declare_keyspace(keyspace, replication)
        if settings:
            altered = operations_pb2.TableSettingsResponse
            await self._caller.call("Operations/AlterTableSettings", alter, altered, writes=True)
        return self.table(name)

    async def _declare_keyspace(self, name: str, replication: Mapping[str, int] | None) -> None:
        """The node refuses an existing keyspace with fewer replicas."""
        new = client_pb2.CreateKeyspaceRequest(
            name=name, replication=replication, if_not_exists=True
        )
        created = client_pb2.CreatedResponse
        await self._caller.call("Admin/CreateKeyspace", new, created, writes=True)

    async def _create(self, new: _NewTable) -> None:
        repeat = Repeat.ANYWHERE if new.if_not_exists else Repeat.NEVER
        if isinstance(new, client_pb2.CreateTableRequest):
            created = client_pb2.CreatedResponse
            await self._caller.call("Admin/CreateTable", new, created, writes=True, repeat=repeat)
        else:
            method, changed = "Operations/CreateSortedTable", operations_pb2.SchemaChanged
            await self._caller.call(method, new, changed, writes=True, repeat=repeat)

    def session(self, tokens: Iterable[bytes] = ()) -> Session:
        """Starts a session, or resumes one from its `tokens`."""
        return Session(self._caller, tokens, self._consistency)

    async def close(self) -> None:
        """Closes all connections, which also ends the watches."""
        await self._router.close()

    async def __aenter__(self) -> Self:
        try:
            if self._router.policy.discovers:
                await self._router.connect(time.monotonic() + self._router.policy.timeout)
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class Session:
    """Its reads reflect its earlier reads and writes, on any node and at any consistency level."""

    def __init__(self, caller: Caller, tokens: Iterable[bytes], consistency: Consistency) -> None:
        self._state = SessionState(tokens)
        self._caller = dataclasses.replace(caller, session=self._state)
        self._consistency = consistency

    @property
    def tokens(self) -> list[bytes]:
        """The state of the session, for `Client.session`."""
        return list(self._state.tokens)

    def table(self, name: str) -> Table:
        """A handle whose calls are part of the session."""
        return Table(self._caller, name, self._consistency)


def _strings(given: str | Sequence[str]) -> tuple[str, ...]:
    return (given,) if isinstance(given, str) else tuple(given)
