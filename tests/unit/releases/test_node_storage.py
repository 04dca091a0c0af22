"""Tests for limiting a sandbox's searchable snapshot cache, and for nodes that do not report their settings."""

import pytest

from shardlift.engine.readiness import HOSTS, fetch_readiness
from shardlift.errors import EngineError
from shardlift.hosts.agent.archives import SandboxSettings
from shardlift.hosts.ssh.rehearsal import UnitRehearser
from tests.support.clusters.observations import NAMES, make_rule_input
from tests.support.fake_hosts.fake_agent import FakeAgent

CACHE = "xpack.searchable.snapshot.shared_cache.size"


@pytest.mark.parametrize(
    ("settings", "overrides"),
    [
        ("node.roles: [master, data_frozen]", {CACHE: "0"}),
        ("node.roles: ${ROLES}", {CACHE: "0"}),
        ("node.roles: [data_cold, data_frozen]", {}),
        (f"{CACHE}: 80%\n{CACHE}.max_headroom: 1gb", {CACHE: "16mb", f"{CACHE}.max_headroom": "-1"}),
        (f"{CACHE}: 0b", {CACHE: "0"}),
        (f"{CACHE}: ${{SIZE}}", {CACHE: "0"}),
        ("node:\n  search:\n    other: 1\n    cache.size: 2tb", {"node.search.cache.size": "1gb"}),
        ("node.roles: [", None),
    ],
)
async def test_rehearsal_limits_searchable_snapshot_cache(settings: str, overrides: dict[str, str] | None) -> None:
    agent = FakeAgent(read_config_file=[settings.encode()])
    await UnitRehearser(agent, "elasticsearch.yml", ("data_frozen",)).rehearse_start(
        "unit", "elasticsearch", "9.2.4", {}
    )
    assert agent.options[-1]["settings"] == (None if overrides is None else SandboxSettings(overrides))


async def test_hidden_and_unreported_settings_are_unknown() -> None:
    nodes = {"a": {"name": NAMES[0], "settings": {"path.home": "/"}}, "b": {"name": NAMES[1], "settings": {}}}

    async def send_call(call, read):
        if call is not HOSTS:
            raise EngineError("forbidden")
        return read({"nodes": nodes})

    assert (await fetch_readiness(send_call, make_rule_input().observation.nodes, ())).unknown_settings == set(
        NAMES[1:]
    )
