"""A temporary cluster for a test, as a thin layer over `meridian dev`. See docs/testing.md."""

import contextlib
import json
import os
import subprocess
import sys
import threading
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any, Self

import meridian

__all__ = ["Cluster", "ClusterError", "Node"]

# Tests often share a busy machine.
_TIMEOUT = 30
_LOG_LINES = 50


class ClusterError(Exception):
    """The cluster did not start, a command failed, or a name is not in the cluster."""


@dataclass(frozen=True)
class Node:
    """A node, with its listeners as `host:port`."""

    name: str
    datacenter: str
    grpc: str
    rest: str
    resp: str


class Cluster:
    """Starts real processes on free ports, and waits until they are ready.

    `close()`, a `with` block or the end of this process stops them and deletes their data.
    A `target` is a datacenter, a node, `DATACENTER/@RACK` or `*`.

    Args:
        flags: Flags of `meridian dev`. Without any, the cluster has the datacenters `us` and `eu`,
            with one node each.
    """

    directory: Path
    """Has the nodes' data, logs and certificates."""
    nodes: tuple[Node, ...]
    """All nodes, in the order of the topology."""

    def __init__(self, *flags: str) -> None:
        self._program = os.environ.get("MERIDIAN_BINARY") or "meridian"
        # Meridian's variables could point a command at a real cluster.
        self._environment = {k: v for k, v in os.environ.items() if not k.startswith("MERIDIAN_")}
        with contextlib.ExitStack() as resources:
            status = self._launch(flags, resources)
            self.directory = Path(status["folder"])
            self.nodes = tuple(Node(*(it[f.name] for f in fields(Node))) for it in status["nodes"])
            self._resources = resources.pop_all()
        self._environment["MERIDIAN_DEV"] = str(self.directory)
        self._environment["MERIDIAN_TIMEOUT"] = f"{_TIMEOUT}s"

    def _launch(self, flags: Iterable[str], resources: contextlib.ExitStack) -> Any:
        try:
            # It cleans up when its input ends, even if this process is killed.
            dev = subprocess.Popen(
                [self._program, "dev", "--temporary", "--json", *flags],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                encoding="utf-8",
                env=self._environment,
            )
        except OSError as error:
            why = f"cannot run meridian; put it on the PATH or set MERIDIAN_BINARY: {error}"
            raise ClusterError(why) from error
        resources.enter_context(dev)
        log: deque[str] = deque(maxlen=_LOG_LINES)
        forwarder = threading.Thread(target=_forward, args=(dev.stderr, log), daemon=True)
        forwarder.start()
        resources.callback(forwarder.join)
        # A forked child may hold the input open, so closing it is not enough.
        resources.callback(dev.terminate)
        if not (line := dev.stdout and dev.stdout.readline()):
            forwarder.join()
            raise ClusterError(f"the cluster did not start: {''.join(log)}")
        return json.loads(line)

    def node(self, name: str) -> Node:
        """The node with this name, or the first one of a datacenter."""
        return self._select(name)[0]

    def endpoints(self, name: str) -> list[str]:
        """The gRPC addresses of a datacenter or a node."""
        return [it.grpc for it in self._select(name)]

    def _select(self, name: str) -> list[Node]:
        if nodes := [it for it in self.nodes if name in (it.datacenter, it.name)]:
            return nodes
        known = ", ".join(it.name for it in self.nodes)
        raise ClusterError(f"no datacenter or node `{name}`; the nodes are {known}")

    def client(self, name: str, **options: Any) -> meridian.Client:
        """Connects a client to a datacenter or a node. It is closed with the cluster."""
        client = meridian.Client(self.endpoints(name), **{"timeout": _TIMEOUT, **options})
        return self._resources.enter_context(client)

    def async_client(self, name: str, **options: Any) -> meridian.aio.Client:
        """As `client`, for asyncio. Use it in `async with`, which closes it."""
        return meridian.aio.Client(self.endpoints(name), **{"timeout": _TIMEOUT, **options})

    def partition(self, a: str, b: str) -> None:
        """Cuts the links between two targets, and waits until the nodes have noticed."""
        self.run("dev", "partition", a, b, "--wait")

    def heal(self) -> None:
        """Ends all link faults. It starts no nodes."""
        self.run("dev", "heal")

    def kill(self, target: str) -> None:
        """Kills the nodes of a target with SIGKILL."""
        self.run("dev", "kill", target)

    def start(self, target: str) -> None:
        """Starts the stopped nodes of a target, with their data and ports."""
        self.run("dev", "start", target)

    def converge(self) -> None:
        """Waits until all nodes are ready and every datacenter has the others' writes."""
        self.run("dev", "converge")

    def run(self, *arguments: str) -> str:
        """Runs any `meridian` command against this cluster, and returns its output."""
        done = subprocess.run(
            [self._program, *arguments],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            encoding="utf-8",
            errors="replace",
            env=self._environment,
            check=False,
        )
        if done.returncode != 0:
            raise ClusterError(f"meridian {' '.join(arguments)}: {done.stderr.strip()}")
        return done.stdout

    def close(self) -> None:
        """Closes the clients, stops the nodes and deletes their data."""
        self._resources.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _forward(lines: Iterable[str], log: deque[str]) -> None:
    """Passes the cluster's warnings on to the test's output."""
    for line in lines:
        log.append(line)
        # A test runner closes the streams with which it has captured output.
        with contextlib.suppress(OSError, ValueError):
            sys.stderr.write(line)
