"""The fixture `meridian_cluster`. pytest finds this module through the package's entry point."""

from collections.abc import Iterator

import pytest

from meridian.testing import Cluster


def pytest_configure(config: pytest.Config) -> None:
    about = "meridian_cluster(*flags): flags of `meridian dev` for the fixture meridian_cluster"
    config.addinivalue_line("markers", about)


@pytest.fixture
def meridian_cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A Meridian cluster for this test alone. The marker of the same name gives its flags."""
    marker = request.node.get_closest_marker("meridian_cluster")
    with Cluster(*(marker.args if marker else ())) as cluster:
        yield cluster
