from collections.abc import Iterator
from types import ModuleType

import pytest
from cluster import DATACENTERS, Cluster

import meridian


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    with Cluster(*DATACENTERS) as cluster:
        yield cluster


@pytest.fixture
def client(cluster: Cluster) -> Iterator[meridian.Client]:
    with cluster.client("us-1") as client:
        yield client


@pytest.fixture
def own_cluster() -> Iterator[Cluster]:
    """For a test that kills nodes."""
    with Cluster(*DATACENTERS) as cluster:
        yield cluster


@pytest.fixture(params=[meridian, meridian.aio], ids=["blocking", "asyncio"])
def api(request: pytest.FixtureRequest) -> ModuleType:
    return request.param
