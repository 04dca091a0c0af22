"""Tests for the check of restore and rollback privileges, using recorded responses from real nodes."""

from __future__ import annotations

from dataclasses import replace

import pytest

from shardlift.engine.calls import Call
from shardlift.model import EngineKind, PluginSeen, RepositorySeen
from shardlift.work.checking.observation import with_privileges
from tests.support.answers.stage import replayed
from tests.support.clusters.observations import NAMES, member, seen

SECURED = replace(member(NAMES[0]), plugins=(PluginSeen("opensearch-security", "2.19.4.0"),))
OWN = (RepositorySeen("own"),)


async def test_opensearch_is_asked_only_with_its_security_plugin_and_a_repository() -> None:
    sent: list[tuple[str, Call]] = []
    async with replayed("opensearch:2.19.4", "way_back_privileges", sent) as stage:
        for unasked in (seen(nodes=(SECURED,)), seen(repositories=OWN)):
            assert ((await with_privileges(stage.upgrader, unasked)).lacking, sent) == (None, [])
        asked = seen(nodes=(SECURED,), repositories=OWN)
        assert (await with_privileges(stage.upgrader, asked)).lacking == ("cluster:admin/repository/delete",)
        assert (await with_privileges(stage.restorer, asked)).lacking == ()


@pytest.mark.parametrize(("reference", "missing"), [("elasticsearch:8.19.21", 3), ("elasticsearch:9.2.4", 0)])
async def test_elasticsearch_names_each_privilege_and_none_without_security(reference: str, missing: int) -> None:
    asked = seen(nodes=(replace(member(NAMES[0]), engine=EngineKind.ELASTICSEARCH),), repositories=OWN)
    async with replayed(reference, "way_back_privileges", []) as stage:
        lacking = (await with_privileges(stage.reader, asked)).lacking
    assert lacking is not None
    assert len(lacking) == missing
