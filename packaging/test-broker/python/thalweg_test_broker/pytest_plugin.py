"""The pytest plugin, which pytest loads through the wheel's entry point."""

from collections.abc import Iterator

import pytest

from . import Cluster


def pytest_configure(config: pytest.Config) -> None:
    marker = "thalweg(nodes=1, configs=None, schema_registry=False): options of the thalweg_cluster fixture"
    config.addinivalue_line("markers", marker)


@pytest.fixture
def thalweg_cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A new Kafka-compatible cluster for this test. Set its options with `@pytest.mark.thalweg(nodes=3)`."""
    marker = request.node.get_closest_marker("thalweg")
    with Cluster(*marker.args, **marker.kwargs) if marker else Cluster() as cluster:
        yield cluster
