from collections.abc import Iterator

import pytest
from cluster import TOPOLOGY, Cluster, running

import meridian


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running(tmp_path_factory.mktemp("cluster"), "--topology", TOPOLOGY) as cluster:
        yield cluster


@pytest.fixture
def client(cluster: Cluster) -> Iterator[meridian.Client]:
    with cluster.client("us-1") as client:
        yield client
