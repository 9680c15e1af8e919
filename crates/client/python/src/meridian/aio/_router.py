"""Discovers the nodes and orders them for each call, as the Rust SDK does (ADR 0057)."""

import contextlib
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from meridian import _async_io as io
from meridian import _ring
from meridian._dialer import Dialer
from meridian.aio._node import Identity, Node, is_address
from meridian.errors import InvalidRequestError, MeridianError, NotReachedError, UnsupportedError
from meridian.v1.operations_pb2 import GetRoutesRequest, GetRoutesResponse
from meridian.values import KnownNode

_MAX_KEYSPACES = 256
_REFRESH_AFTER_FAILURE = 1.0


@dataclass(frozen=True)
class Policy:
    discovers: bool
    datacenter: str | None
    failover: tuple[str, ...]
    refresh_interval: float
    timeout: float


@dataclass
class _Keyspace:
    asked_at: float
    routes: GetRoutesResponse = field(default_factory=GetRoutesResponse)


class Router:
    """Calls start all background work, so an idle client has no thread or task."""

    def __init__(self, endpoints: Sequence[str], dialer: Dialer, policy: Policy) -> None:
        self._dialer = dialer
        self._policy = policy
        self._given = [Node(address, dialer) for address in endpoints]
        self._lock = threading.Lock()
        # Replaced as a whole, so that calls read it without the lock.
        self._members: dict[str, Node] = {}
        self._keyspaces: dict[str, _Keyspace] = {}
        self._cluster_id = ""
        self._failed_at = float("-inf")
        self._background = io.Background()
        self._is_connected = not policy.discovers
        self.is_closed = False
        self.datacenter: str | None = None

    async def connect(self) -> None:
        if self._is_connected or self.is_closed:
            return
        names = {node.datacenter for node in (await self._refresh("")).nodes}
        for name in filter(None, (self._policy.datacenter, *self._policy.failover)):
            if names and name not in names:
                known = ", ".join(sorted(names))
                raise InvalidRequestError(f"the cluster has no datacenter `{name}`; it has {known}")
        self._is_connected = True

    async def close(self) -> None:
        with self._lock:
            self.is_closed = True
        for node in (*self._given, *self._members.values()):
            await node.channel.close()
        await self._background.close()

    def nodes(self) -> list[KnownNode]:
        return [
            KnownNode(name, it.datacenter or "", it.address, None if it.is_ready() else it.failure)
            for name, it in sorted(self._members.items())
        ]

    def failed(self) -> None:
        """Brings the next refresh forward."""
        self._failed_at = time.monotonic()

    def order(self, keyspace: str, key: bytes | None, *, remote_first: bool) -> Iterator[Node]:
        """The nodes that a call may use, best first. A node can appear more than once."""
        if self.is_closed:
            raise ValueError("the client is closed")
        routes, local = self._routes(keyspace), self.datacenter
        if local is None:
            yield from sorted(self._given, key=Node.is_avoided)
            return
        if not remote_first:
            yield from self._best(self._nodes_in(local, routes, key))
        # Without a named datacenter, listing an endpoint is the choice to fail over to it.
        is_named = self._policy.datacenter is not None
        endpoints = [it for it in self._given if not is_named or it.datacenter is None]
        yield from (it for it in endpoints if it.datacenter != local and it.is_ready())
        for datacenter in (*self._policy.failover, local):
            yield from self._best(self._nodes_in(datacenter, routes, key))
        yield from endpoints
        for datacenter in (local, *self._policy.failover):
            yield from self._nodes_in(datacenter, routes, key)

    def _nodes_in(
        self, datacenter: str, routes: GetRoutesResponse, key: bytes | None
    ) -> list[Node]:
        members = self._members
        names = [] if key is None else _ring.replicas(routes, key, datacenter)
        nodes = (*(members[it] for it in names if it in members), *self._given, *members.values())
        return [node for node in nodes if node.datacenter == datacenter]

    def _best(self, nodes: list[Node]) -> Iterator[Node]:
        nodes = [node for node in nodes if node.is_up]
        for node in nodes:
            if node.is_ready():
                yield node
            elif node.expected and not node.is_avoided():
                self._identify(node)
        yield from (node for node in nodes if node.expected and node.failure is None)

    async def verify(self, node: Node) -> None:
        """Raises `NotReachedError` unless the address leads to a node that calls may use."""
        is_restricted = self._policy.datacenter is not None and self.datacenter is not None
        if node.expected is None and not is_restricted:
            return
        if node.identity is None:
            await self._identify(node).wait()
        identity = node.identity
        if identity is None or not identity.matches(node.expected or identity):
            raise NotReachedError(node.failure or f"{node.address} is unusable", retryable=True)
        allowed = (self._policy.datacenter, *self._policy.failover)
        if node.expected is None and identity.datacenter not in allowed:
            why = f"{node.address}: the client may not fail over to `{identity.datacenter}`"
            raise NotReachedError(why, retryable=True)

    def _identify(self, node: Node) -> io.Job:
        """Asks a node who it is. Concurrent calls share one request."""

        async def identify() -> None:
            try:
                await self._ask(node, GetRoutesRequest())
            except MeridianError as error:
                node.fail(str(error))

        with self._lock:
            if node.identifying is None or node.identifying.is_done():
                node.identifying = self._start(identify)
            return node.identifying

    def _start(self, work: io.Work) -> io.Job:
        async def run() -> None:
            # Calls report the failures that affect them. A closed channel raises ValueError.
            with contextlib.suppress(MeridianError, ValueError):
                await work()

        return self._background.start(run)

    async def _ask(self, node: Node, request: GetRoutesRequest) -> GetRoutesResponse:
        # A hung node must leave time for the next.
        timeout = self._policy.timeout / 3
        routes, _ = await node.call("Operations/GetRoutes", request, GetRoutesResponse, timeout)
        identity = Identity(routes.cluster_id, routes.node, routes.datacenter)
        # Behind a tunnel or NAT, an advertised address can lead to another node or cluster.
        if node.expected and not identity.matches(node.expected):
            why = f"{node.address} leads to another node or cluster than {node.expected.name}"
            node.fail(why)
            raise NotReachedError(why, retryable=True)
        node.identity, node.datacenter, node.failure = identity, identity.datacenter, None
        return routes

    def _routes(self, name: str) -> GetRoutesResponse:
        """The known routes of a keyspace. Starts a refresh if one is due."""
        now, interval = time.monotonic(), self._policy.refresh_interval
        with self._lock:
            if name not in self._keyspaces and len(self._keyspaces) >= _MAX_KEYSPACES:
                known = self._keyspaces.items()
                self._keyspaces = {k: it for k, it in known if now < it.asked_at + 2 * interval}
            has_room = name in self._keyspaces or len(self._keyspaces) < _MAX_KEYSPACES
            if not (self._policy.discovers and has_room):
                return GetRoutesResponse()
            keyspace = self._keyspaces.get(name) or _Keyspace(float("-inf"))
            self._keyspaces[name] = keyspace
            if self._failed_at >= keyspace.asked_at:
                interval = min(interval, _REFRESH_AFTER_FAILURE)
            if now >= keyspace.asked_at + interval:
                keyspace.asked_at = now
                self._start(lambda: self._refresh(name))
            return keyspace.routes

    async def _refresh(self, name: str) -> GetRoutesResponse:
        keyspace = self._keyspaces.get(name) or _Keyspace(0)
        request = GetRoutesRequest(keyspace=name, known_version=keyspace.routes.version)
        reasons = []
        for node in self._sources():
            try:
                routes = await self._ask(node, request)
            except MeridianError as error:
                if isinstance(error, UnsupportedError) and self.datacenter is None:
                    return GetRoutesResponse()
                if not (error.retryable or isinstance(error, UnsupportedError)):
                    raise
                reasons.append(str(error))
                continue
            if routes.version != request.known_version:
                keyspace.routes = routes
            self._apply(routes)
            return routes
        self.failed()
        raise NotReachedError("cannot connect to any node: " + "; ".join(reasons), retryable=True)

    def _sources(self) -> list[Node]:
        """A named datacenter knows best which of its nodes are up. Otherwise the endpoints come
        first, because the first one defines the preferred datacenter."""

        def rank(node: Node) -> tuple[bool, bool]:
            is_remote = node.datacenter != self.datacenter
            return not node.is_ready(), is_remote and bool(self._policy.datacenter or node.expected)

        advertised = (node for node in self._members.values() if node.expected)
        return sorted((*self._given, *advertised), key=rank)

    def _apply(self, routes: GetRoutesResponse) -> None:
        given = {node.address: node for node in self._given}
        with self._lock:
            if self.is_closed:
                return
            members = {}
            for member in filter(lambda it: is_address(it.grpc), routes.nodes):
                expected = Identity(routes.cluster_id, member.name, member.datacenter)
                node = self._members.get(member.name)
                if node is None or (node.address, node.expected) != (member.grpc, expected):
                    node = given.get(member.grpc) or Node(member.grpc, self._dialer, expected)
                node.datacenter = node.datacenter or member.datacenter
                # A node in a partitioned datacenter sees healthy nodes elsewhere as down.
                node.is_up = member.up or member.datacenter != routes.datacenter
                members[member.name] = node
            if self._cluster_id not in ("", routes.cluster_id):
                self._keyspaces = {}
            self._members, self._cluster_id = members, routes.cluster_id
            of_endpoints = next(filter(None, (node.datacenter for node in self._given)), None)
            self.datacenter = self._policy.datacenter or of_endpoints or routes.datacenter
