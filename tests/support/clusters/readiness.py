"""A simulated engine that reports a given upgrade readiness."""

from dataclasses import replace
from typing import Any

import pytest

from shardlift.model import Observation, Readiness
from shardlift.simulator.engine import SimEngine
from tests.support.clusters.worlds import SimulationLab


def patch_readiness(lab: SimulationLab, monkeypatch: pytest.MonkeyPatch, readiness: Readiness) -> None:
    class SecuredEngine(SimEngine):
        async def observe(self, **options: Any) -> Observation:
            observation = await super().observe(**options)
            return replace(observation, readiness=observation.readiness and readiness)

    monkeypatch.setattr(lab.service.backend, "open_engine", lambda _cluster: SecuredEngine(lab.world))
