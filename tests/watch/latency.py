#!/usr/bin/env python3
"""Measures the time from sending a write until a watcher has its event.

Starts a temporary cluster, watches a table through the first node and writes through the last node
of the same datacenter. Exits with 1 if the median exceeds 10 ms.
"""

import argparse
import json
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from http.client import HTTPConnection, HTTPResponse
from queue import Queue

TARGET_MS = 10.0
PATIENCE_S = 120


def connect(address: str) -> HTTPConnection:
    return HTTPConnection(address, timeout=PATIENCE_S)


def listen(events: HTTPResponse, heard: Queue[tuple[str, float]]) -> None:
    """Queues each changed key with the time at which its event arrived."""
    for line in events:
        now = time.perf_counter()
        if line.startswith(b'data: {"key"'):
            heard.put((json.loads(line.removeprefix(b"data: "))["key"], now))


def measure(watched: str, written: str, writes: int) -> tuple[list[float], list[float]]:
    """Returns the milliseconds until each acknowledgement and until each event."""
    watcher, writer = connect(watched), connect(written)
    watcher.request("GET", "/v1/watch/app/latency")
    events = watcher.getresponse()
    if events.status != 200:
        sys.exit(f"cannot watch: {events.read().decode()}")
    heard: Queue[tuple[str, float]] = Queue()
    threading.Thread(target=listen, args=(events, heard), daemon=True).start()
    acknowledged, delivered = [], []
    for number in range(writes):
        key, start = f"key-{number}", time.perf_counter()
        writer.request("PUT", f"/v1/kv/app/latency/{key}", b"value")
        response = writer.getresponse()
        body = response.read()
        if response.status >= 300:
            sys.exit(f"cannot write: {body.decode()}")
        acknowledged.append((time.perf_counter() - start) * 1000)
        while (event := heard.get(timeout=PATIENCE_S))[0] != key:
            pass
        delivered.append((event[1] - start) * 1000)
    return acknowledged, delivered


def local_nodes(binary: str, folder: str) -> list[str]:
    """Waits for the cluster, and returns the REST addresses of its first datacenter."""
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        command = [binary, "dev", "status", "--json", "--data", folder]
        status = json.loads(
            subprocess.run(command, capture_output=True, check=False).stdout or "{}"
        )
        if status.get("ready"):
            nodes = status["nodes"]
            return [node["rest"] for node in nodes if node["datacenter"] == nodes[0]["datacenter"]]
        time.sleep(0.2)
    sys.exit("the cluster did not start")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="path of the meridian binary")
    parser.add_argument("--topology", default="three-node", help="topology for `meridian dev`")
    parser.add_argument("--writes", type=int, default=1000)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        options = ["--topology", args.topology, "--ports", "auto", "--data", folder]
        start = [args.binary, "dev", *options]
        with subprocess.Popen(
            start, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL
        ) as cluster:
            try:
                nodes = local_nodes(args.binary, folder)
                create = [args.binary, "table", "create", "app.latency", "--policy", "lww"]
                subprocess.run([*create, "--data", folder], check=True, stdout=subprocess.DEVNULL)
                acknowledged, delivered = measure(nodes[0], nodes[-1], args.writes)
            finally:
                cluster.terminate()
    for name, times in [("acknowledged", acknowledged), ("watcher heard", delivered)]:
        p99 = sorted(times)[len(times) * 99 // 100]
        print(f"{name:14} median {statistics.median(times):6.2f} ms   p99 {p99:6.2f} ms")
    sys.exit(statistics.median(delivered) > TARGET_MS)


if __name__ == "__main__":
    main()
