"""Runs `meridian dev` on free ports. MERIDIAN_BINARY names the program."""

import contextlib
import json
import os
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import meridian

PATIENCE = 120
TOPOLOGY = str(Path(__file__).with_name("topology.toml"))


def eventually(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, f"gave up waiting until {what}"
        time.sleep(0.05)


class Cluster:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.nodes: dict[str, dict[str, Any]] = {}

    def run(self, *arguments: str) -> Any:
        command = [os.environ["MERIDIAN_BINARY"], *arguments, "--json", "--data", self.folder]
        environment = {**os.environ, "MERIDIAN_TIMEOUT": "1m"}
        done = subprocess.run(command, capture_output=True, text=True, env=environment, check=False)
        if done.returncode != 0:
            raise RuntimeError(f"{arguments}: {done.stderr}")
        return json.loads(done.stdout or "null")

    def is_ready(self) -> bool:
        with contextlib.suppress(RuntimeError):
            status = self.run("dev", "status")
            self.nodes = {node["name"]: node for node in status["nodes"]}
            return bool(status["ready"])
        return False

    def client(self, *names: str, api: Any = meridian, **options: Any) -> Any:
        endpoints = [self.nodes[name]["grpc"] for name in names]
        return api.Client(endpoints, timeout=PATIENCE, connect_timeout=10, **options)

    def http_get(self, name: str, path: str) -> str:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        opener.addheaders = [("Accept", "application/json")]
        with opener.open(f"http://{self.nodes[name]['rest']}{path}") as response:
            return response.read().decode()

    def puts(self, name: str) -> int:
        """The number of puts that clients have sent to a node."""
        lines = self.http_get(name, "/metrics").splitlines()
        prefix = 'meridian_request_duration_seconds_count{operation="put"'
        return sum(int(line.split()[-1]) for line in lines if line.startswith(prefix))


@contextlib.contextmanager
def running(folder: Path, *flags: str) -> Iterator[Cluster]:
    cluster = Cluster(folder / "cluster")
    command = [os.environ["MERIDIAN_BINARY"], "dev", "--ports", "auto", "--data", cluster.folder]
    with subprocess.Popen([*command, *flags], stdin=subprocess.DEVNULL) as dev:
        try:
            eventually("the cluster runs", lambda: dev.poll() is not None or cluster.is_ready())
            assert dev.poll() is None, "the cluster did not start"
            yield cluster
        finally:
            dev.terminate()
