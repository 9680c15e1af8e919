"""The package's test cluster, with patient clients and a view of the nodes' REST listeners."""

import time
import urllib.request
from collections.abc import Callable
from typing import Any

import meridian
from meridian import testing

PATIENCE = 120
DATACENTERS = ("--datacenters", "us=3,eu")


def eventually(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, f"gave up waiting until {what}"
        time.sleep(0.05)


class Cluster(testing.Cluster):
    def client(self, name: str, api: Any = meridian, **options: Any) -> Any:
        connect = super().client if api is meridian else self.async_client
        return connect(name, timeout=PATIENCE, connect_timeout=10, **options)

    def http_get(self, name: str, path: str) -> str:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        opener.addheaders = [("Accept", "application/json")]
        with opener.open(f"http://{self.node(name).rest}{path}") as response:
            return response.read().decode()

    def puts(self, name: str) -> int:
        """The number of puts that clients have sent to a node."""
        lines = self.http_get(name, "/metrics").splitlines()
        prefix = 'meridian_request_duration_seconds_count{operation="put"'
        return sum(int(line.split()[-1]) for line in lines if line.startswith(prefix))
