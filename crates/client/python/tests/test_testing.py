"""The test fixture that the package ships."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from cluster import eventually

from meridian.testing import Cluster, ClusterError


def test_a_cart_keeps_the_writes_of_both_sides(meridian_cluster: Cluster) -> None:
    us = meridian_cluster.client("us").create_table("shop.carts")
    eu = meridian_cluster.client("eu").table("shop.carts")
    meridian_cluster.partition("us", "eu")
    us.put("ann", "milk")
    eu.put("ann", "tea")
    meridian_cluster.kill("eu")
    meridian_cluster.start("eu")
    meridian_cluster.heal()
    meridian_cluster.converge()
    assert {it.data for it in eu.get("ann").values} == {b"milk", b"tea"}


@pytest.mark.meridian_cluster("--datacenters", "ap")
def test_the_marker_gives_flags_and_failures_say_why(meridian_cluster: Cluster) -> None:
    with pytest.raises(ClusterError, match=r"the nodes are ap-1$"):
        meridian_cluster.client("us")
    with pytest.raises(ClusterError, match="ap is already running"):
        meridian_cluster.start("ap")
    with pytest.raises(ClusterError, match="unknown topology"):
        Cluster("--topology", "moon")
    meridian_cluster.close()
    assert not meridian_cluster.directory.exists()


DOOMED = """
import json, sys
from meridian.testing import Cluster
cluster = Cluster()
cluster.run("dev", "pause", "eu")
nodes = json.loads(cluster.run("dev", "status", "--json"))["nodes"]
print(cluster.directory, *(it["pid"] for it in nodes), sep="\\t", flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize("kill", [os.kill, os.killpg])
def test_a_killed_test_leaves_nothing_behind(kill) -> None:
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", DOOMED], process_group=0, **pipes) as test:
        directory, *nodes = test.stdout.readline().split("\t")
        assert Path(directory).exists()
        assert len(nodes) == 2
        kill(test.pid, signal.SIGKILL)
        test.wait()
    eventually("the directory is deleted", lambda: not Path(directory).exists())
    for pid in nodes:
        with pytest.raises(ProcessLookupError):
            os.kill(int(pid), 0)
