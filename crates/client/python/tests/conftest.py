from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import pytest
from cluster import TOPOLOGY, Cluster, running

import meridian


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running(tmp_path_factory.mktemp("cluster"), "--topology", TOPOLOGY) as cluster:
        yield cluster


@pytest.fixture
def client(cluster: Cluster) -> Iterator[meridian.Client]:
    with cluster.client("us-1") as client:
        yield client


@pytest.fixture
def own_cluster(tmp_path: Path) -> Iterator[Cluster]:
    """For a test that kills nodes."""
    with running(tmp_path, "--topology", TOPOLOGY) as cluster:
        yield cluster


@pytest.fixture(params=[meridian, meridian.aio], ids=["blocking", "asyncio"])
def api(request: pytest.FixtureRequest) -> ModuleType:
    return request.param
