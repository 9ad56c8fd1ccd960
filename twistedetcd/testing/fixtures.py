"""
The ``etcd_server`` and ``etcd_cluster`` pytest fixtures, registered through an entry point.

Imports are lazy because pytest loads this module wherever twistedetcd is installed.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from twistedetcd.sync import Member
    from twistedetcd.testing.cluster import SimulatedCluster

__all__ = ["etcd_cluster", "etcd_server"]


@pytest.fixture
def etcd_cluster() -> Iterator[Any]:
    """
    Provide a factory for `twistedetcd.testing.cluster.SimulatedCluster`; clusters are closed after the test.

    The factory takes the constructor's arguments: ``etcd_cluster(members=3)``.
    """
    from twistedetcd.testing.cluster import SimulatedCluster

    made: list[SimulatedCluster] = []

    def make_cluster(*arguments: Any, **options: Any) -> SimulatedCluster:
        made.append(SimulatedCluster(*arguments, **options))
        return made[-1]

    yield make_cluster
    for cluster in made:
        cluster.close()


@pytest.fixture
def etcd_server() -> Iterator[Member]:
    """Provide a real, empty member with a ``url`` for any client or subprocess, and a blocking ``client``."""
    from twistedetcd.testing.server import temporary_member

    with temporary_member() as member:
        yield member
