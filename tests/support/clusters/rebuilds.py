"""Index rebuilds on a simulated cluster, without a job."""

from __future__ import annotations

from collections.abc import Callable

from shardlift.engine.protocol import Engine
from shardlift.reindex.rebuilder import IndexRebuilder
from shardlift.reindex.requests import RebuildRequests
from tests.support.clusters.worlds import SimulationLab


def create_rebuilder(
    lab: SimulationLab, engine: Engine | None = None, check_lease: Callable[[], None] = lambda: None
) -> IndexRebuilder:
    engine = engine or lab.service.backend.open_engine(lab.cluster)
    return IndexRebuilder(RebuildRequests(engine, lab.clock, check_lease), lambda _copied, _total: None)
