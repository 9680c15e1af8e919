"""Discovers the nodes and orders them for each call, as the Rust SDK does (ADR 0057)."""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

from meridian import _ring
from meridian._node import Dialer, Identity, Node, is_address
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
    """Calls start all background work, so an idle client has no thread."""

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
        self.is_closed = False
        self.datacenter: str | None = None

    def connect(self) -> None:
        if not self._policy.discovers:
            return
        names = {node.datacenter for node in self._refresh("").nodes}
        for name in filter(None, (self._policy.datacenter, *self._policy.failover)):
            if names and name not in names:
                known = ", ".join(sorted(names))
                raise InvalidRequestError(f"the cluster has no datacenter `{name}`; it has {known}")

    def close(self) -> None:
        with self._lock:
            self.is_closed = True
        for node in (*self._given, *self._members.values()):
            node.channel.close()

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
            elif node.expected and not node.is_avoided() and node.identifying.acquire(False):
                _in_background(self._identify, node)
        yield from (node for node in nodes if node.expected and node.failure is None)

    def verify(self, node: Node) -> None:
        """Raises `NotReachedError` unless the address leads to a node that calls may use."""
        is_restricted = self._policy.datacenter is not None and self.datacenter is not None
        if node.expected is None and not is_restricted:
            return
        if node.identity is None:
            start = time.monotonic()
            node.identifying.acquire()
            if node.identity is None and node.failed_at < start:
                self._identify(node)
            else:
                node.identifying.release()
        identity = node.identity
        if identity is None or not identity.matches(node.expected or identity):
            raise NotReachedError(node.failure or f"{node.address} is unusable", retryable=True)
        allowed = (self._policy.datacenter, *self._policy.failover)
        if node.expected is None and identity.datacenter not in allowed:
            why = f"{node.address}: the client may not fail over to `{identity.datacenter}`"
            raise NotReachedError(why, retryable=True)

    def _identify(self, node: Node) -> None:
        """Asks a node who it is, and releases its `identifying` lock."""
        try:
            self._ask(node, GetRoutesRequest())
        except MeridianError as error:
            node.fail(str(error))
        finally:
            node.identifying.release()

    def _ask(self, node: Node, request: GetRoutesRequest) -> GetRoutesResponse:
        # A hung node must leave time for the next.
        timeout = self._policy.timeout / 3
        routes, _ = node.call("Operations/GetRoutes", request, GetRoutesResponse, timeout)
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
                _in_background(self._refresh, name)
            return keyspace.routes

    def _refresh(self, name: str) -> GetRoutesResponse:
        keyspace = self._keyspaces.get(name) or _Keyspace(0)
        request = GetRoutesRequest(keyspace=name, known_version=keyspace.routes.version)
        reasons = []
        for node in self._sources():
            try:
                routes = self._ask(node, request)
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


def _in_background(work: Callable[..., object], argument: object) -> None:
    def run() -> None:
        # Calls report the failures that affect them. A closed channel raises ValueError.
        with contextlib.suppress(MeridianError, ValueError):
            work(argument)

    threading.Thread(target=run, name="meridian-discovery", daemon=True).start()
