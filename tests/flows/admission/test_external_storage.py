"""Tests that the check uses the nodes' effective settings, not their driver, to decide if rollback is possible."""

import pytest

from shardlift.model import ObservedHost, Policy, Readiness, Strategy
from shardlift.model.requests import UpgradeRequest
from tests.support.clusters.readiness import patch_readiness
from tests.support.clusters.worlds import NEW, SimulationLab

VIRTUAL_TIME = True


@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        ({"node.attr.remote_store.segment.repository": "s3"}, "uses a remote store"),
        ({"node.attr.remote_publication.state.repository": "s3"}, "uses a remote store"),
        ({"path.shared_data": "/more"}, "path.shared_data is set"),
        (None, "does not show the node's paths"),
        ({"cluster.remote_store.enabled": "false", "path.data": "/shared_data"}, None),
    ],
)
async def test_rollback_is_unavailable_with_data_outside_data_paths(
    lab: SimulationLab, monkeypatch: pytest.MonkeyPatch, settings: dict[str, str] | None, cause: str | None
) -> None:
    name = lab.cluster.nodes[0].name
    readiness = Readiness(unknown_settings=frozenset({name}))
    if settings is not None:
        readiness = Readiness(hosts=(ObservedHost(name, settings, 21, has_custom_java=False),))
    patch_readiness(lab, monkeypatch, readiness)
    request = UpgradeRequest(lab.cluster.id, NEW.id, strategy=Strategy.IN_PLACE, policy=Policy(downtime=True))
    report = await lab.service.check(request)
    assert bool(report.plan and report.plan.keeps) is (cause is None)
    if cause is not None:
        assert any(cause in finding.evidence for finding in report.findings if finding.subject == name)
