"""Tests that a check does not report the initializing shards of a new index as a problem."""

from dataclasses import replace

import pytest

from shardlift.model import CopyState, Health, ObservedHealth, Strategy
from shardlift.model.requests import UpgradeRequest
from shardlift.planning.new_copies import exclude_new_indices, should_observe_again
from shardlift.planning.rules.registry import check_plan
from shardlift.simulator.entities import IndexSpec
from tests.support.clusters.observations import NAMES, make_observed_index, make_rule_input, make_shard_copy
from tests.support.clusters.worlds import NEW, SimulationLab

VIRTUAL_TIME = True
STARTING = ObservedHealth(Health.YELLOW, 3, 2, 0, 1, 1, 0, timed_out=False)


def test_only_persistently_unassigned_copies_are_reported() -> None:
    healthy = make_rule_input()
    initializing = replace(make_shard_copy(NAMES[0], primary=True, index="logs-1"), state=CopyState.INITIALIZING)
    unassigned = replace(
        initializing, primary=False, state=CopyState.UNASSIGNED, node=None, unassigned_reason="INDEX_CREATED"
    )
    starting = replace(
        healthy.observation,
        health=STARTING,
        indices=(*healthy.observation.indices, make_observed_index("logs-1")),
        shards=(*healthy.observation.shards, initializing, unassigned),
    )
    assert should_observe_again(starting)
    assert check_plan(replace(healthy, observation=starting)) != ()
    assert check_plan(replace(healthy, observation=exclude_new_indices(healthy.observation, starting))) == ()
    findings = check_plan(replace(healthy, observation=exclude_new_indices(starting, starting)))
    assert "cluster_healthy" in {finding.rule for finding in findings}


@pytest.mark.parametrize(("age_s", "replicas", "refused"), [(5, 1, False), (5, 3, True), (3600, 1, True)])
def test_recently_created_index_gets_grace_period(age_s: int, replicas: int, refused: bool) -> None:
    """A new index may start slowly on a busy cluster, but three replicas can never fit on three nodes."""
    healthy = make_rule_input(Strategy.IN_PLACE)
    initializing = make_shard_copy(NAMES[0], primary=True, index="logs-1", state=CopyState.INITIALIZING)
    unassigned = make_shard_copy(None, primary=False, index="logs-1", unassigned_reason="INDEX_CREATED")
    created = {"index.creation_date": str(int(healthy.observation.at.timestamp() - age_s) * 1000)}
    slow = replace(
        healthy.observation,
        health=STARTING,
        indices=(*healthy.observation.indices, make_observed_index("logs-1", replicas=replicas, settings=created)),
        shards=(*healthy.observation.shards, initializing, *[unassigned] * replicas),
    )
    assert bool(check_plan(replace(healthy, observation=exclude_new_indices(slow, slow)))) is refused


@pytest.mark.slow
async def test_check_polls_again_after_index_creation(lab: SimulationLab) -> None:
    lab.world.create_index(IndexSpec("logs-2", primaries=1, replicas=1, copy_bytes=2**20))
    observation = await lab.service.backend.open_engine(lab.cluster).observe()
    assert should_observe_again(observation)
    request = UpgradeRequest(cluster_id=lab.cluster.id, image=NEW.id, strategy=Strategy.IN_PLACE)
    assert (await lab.service.check(request)).blocking == ()
