"""Tests that a check does not report the initializing shards of a new index as a problem."""

from __future__ import annotations

from dataclasses import replace

import pytest

from shardlift.model import CopyState, Health, HealthSeen, Strategy
from shardlift.model.requests import UpgradeRequest
from shardlift.planning.new_copies import must_observe_again, without_new_indices
from shardlift.planning.rules.lists import check_plan
from shardlift.simulator.parts import IndexSpec
from tests.support.clusters.observations import NAMES, copy, index, rule_input
from tests.support.clusters.worlds import NEW, Lab

VIRTUAL_TIME = True
STARTING = HealthSeen(Health.YELLOW, 3, 2, 0, 1, 1, 0, timed_out=False)


def test_only_what_stays_is_reported() -> None:
    calm = rule_input()
    starts = replace(copy(NAMES[0], primary=True, index="logs-1"), state=CopyState.INITIALIZING)
    waits = replace(starts, primary=False, state=CopyState.UNASSIGNED, node=None, unassigned_reason="INDEX_CREATED")
    begins = replace(
        calm.seen,
        health=STARTING,
        indices=(*calm.seen.indices, index("logs-1")),
        shards=(*calm.seen.shards, starts, waits),
    )
    assert must_observe_again(begins)
    assert check_plan(replace(calm, seen=begins)) != ()
    assert check_plan(replace(calm, seen=without_new_indices(calm.seen, begins))) == ()
    stays = check_plan(replace(calm, seen=without_new_indices(begins, begins)))
    assert "cluster_healthy" in {finding.rule for finding in stays}


@pytest.mark.parametrize(("age_s", "replicas", "refused"), [(5, 1, False), (5, 3, True), (3600, 1, True)])
def test_a_young_index_may_need_longer_than_both_looks(age_s: int, replicas: int, refused: bool) -> None:
    """A new index may start slowly on a busy cluster, but three replicas can never fit on three nodes."""
    calm = rule_input(Strategy.IN_PLACE)
    starts = copy(NAMES[0], primary=True, index="logs-1", state=CopyState.INITIALIZING)
    waits = copy(None, primary=False, index="logs-1", unassigned_reason="INDEX_CREATED")
    created = {"index.creation_date": str(int(calm.seen.at.timestamp() - age_s) * 1000)}
    slow = replace(
        calm.seen,
        health=STARTING,
        indices=(*calm.seen.indices, index("logs-1", replicas=replicas, settings=created)),
        shards=(*calm.seen.shards, starts, *[waits] * replicas),
    )
    assert bool(check_plan(replace(calm, seen=without_new_indices(slow, slow)))) is refused


async def test_a_check_right_after_a_new_index_looks_again(lab: Lab) -> None:
    lab.world.create_index(IndexSpec("logs-2", primaries=1, replicas=1, copy_bytes=2**20))
    seen = await lab.service.backend.engine(lab.cluster).observe()
    assert must_observe_again(seen)
    asked = UpgradeRequest(cluster_id=lab.cluster.id, image=NEW.id, strategy=Strategy.IN_PLACE)
    assert (await lab.service.check(asked)).blocking == ()
