"""Tests for the check of restore and rollback privileges, using recorded responses from real nodes."""

from dataclasses import replace

import pytest

from shardlift.admission.checks.observation import add_missing_privileges
from shardlift.engine.calls import Call
from shardlift.model import EngineKind, ObservedPlugin, ObservedRepository
from tests.support.answers.scene_context import open_replay_context
from tests.support.clusters.observations import NAMES, make_observation, make_observed_node

SECURED = replace(make_observed_node(NAMES[0]), plugins=(ObservedPlugin("opensearch-security", "2.19.4.0"),))
REPOSITORIES = (ObservedRepository("own"),)


async def test_opensearch_privileges_are_checked_only_if_secured_and_repository_exists() -> None:
    sent: list[tuple[str, Call]] = []
    async with open_replay_context("opensearch:2.19.4", "way_back_privileges", sent) as stage:
        for skipped in (make_observation(nodes=(SECURED,)), make_observation(repositories=REPOSITORIES)):
            assert ((await add_missing_privileges(stage.upgrader, skipped)).missing_privileges, sent) == (None, [])
        observation = make_observation(nodes=(SECURED,), repositories=REPOSITORIES)
        assert (await add_missing_privileges(stage.upgrader, observation)).missing_privileges == (
            "cluster:admin/repository/delete",
        )
        assert (await add_missing_privileges(stage.restorer, observation)).missing_privileges == ()


@pytest.mark.parametrize(("reference", "missing"), [("elasticsearch:8.19.21", 4), ("elasticsearch:9.2.4", 0)])
async def test_elasticsearch_reports_missing_privileges_only_if_secured(reference: str, missing: int) -> None:
    observation = make_observation(
        nodes=(replace(make_observed_node(NAMES[0]), engine=EngineKind.ELASTICSEARCH),), repositories=REPOSITORIES
    )
    async with open_replay_context(reference, "way_back_privileges", []) as stage:
        missing_privileges = (await add_missing_privileges(stage.reader, observation)).missing_privileges
    assert missing_privileges is not None
    assert len(missing_privileges) == missing
