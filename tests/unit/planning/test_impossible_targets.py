"""Tests that a target which no upgrade path reaches gets one finding, and no advice to delete data."""

import pytest

from shardlift.model import EngineKind, PlannedHop, Version
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.reindex.forecast import RebuildInput, predict_rebuilds
from shardlift.planning.rules.registry import list_passed_rules
from shardlift.releases.references import parse_release_reference
from tests.support.api.api_project import ApiProject, add_cluster
from tests.support.api.web_ui_client import create_sign_in_link, sign_in_with_link
from tests.support.clusters.observations import NAMES, make_observed_index, make_observed_node, make_rule_input
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster

X_PACK = {"attributes": {"zone": "zone-a", "xpack.installed": "true"}}
IMPOSSIBLE = {
    "other engine": ("opensearch:2.19.4", "elasticsearch:9.5.3", {}),
    "unknown major": ("opensearch:2.19.4", "opensearch:4.0.0", {}),
    "downgrade": ("opensearch:3.4.0", "opensearch:1.3.20", {}),
    "after the fork": ("elasticsearch:7.17.29", "opensearch:3.4.0", {}),
    "no way to 9.0": ("elasticsearch:8.19.0", "elasticsearch:9.0.8", {}),
    "released earlier": ("elasticsearch:8.19.21", "elasticsearch:9.1.0", {}),
    "X-Pack": ("elasticsearch:7.10.2", "opensearch:2.19.4", X_PACK),
    "release candidate": ("opensearch:2.19.4", "opensearch:3.4.0", {"is_prerelease": True}),
}


def make_input(source, target, node_fields):
    """Return the rule input for a cluster that also has a closed index from Elasticsearch 6."""
    running = parse_release_reference(source)
    nodes = tuple(
        make_observed_node(name, str(running.version), engine=running.engine, **node_fields) for name in NAMES
    )
    old = make_observed_index(created_by=EngineKind.ELASTICSEARCH, created_on=Version(6, 8, 0), closed=True)
    return make_rule_input(nodes=nodes, indices=(old,), image=parse_release_reference(target))


@pytest.mark.parametrize("case", IMPOSSIBLE)
def test_impossible_target_gets_one_finding(case, wording):
    rule_input = make_input(*IMPOSSIBLE[case])
    plan, _, (finding,) = plan_and_forecast(rule_input)
    assert plan is None
    assert "delet" not in finding.remedy.lower()
    assert list_passed_rules(rule_input, [finding]) == ()
    assert str(finding) == wording


def test_target_that_needs_several_hops_is_still_checked_completely():
    _, _, findings = plan_and_forecast(make_input("elasticsearch:7.10.2", "elasticsearch:9.5.3", {}))
    assert {"version_hop_allowed", "index_compatible"} <= {finding.rule for finding in findings}


def test_no_rebuilds_are_predicted_for_an_impossible_hop():
    rule_input = make_input(*IMPOSSIBLE["X-Pack"])
    hop = PlannedHop(EngineKind.ELASTICSEARCH, Version(7, 10, 2), rule_input.image, ("books",))
    assert predict_rebuilds(rule_input.observation, hop, RebuildInput()).warnings == ()


@pytest.mark.slow
@pytest.mark.parametrize("target", ["elasticsearch:9.5.3", "4.0.0", "1.3.20"])
def test_check_by_url_reports_one_finding(shardlift, target):
    with serve_cluster(RestCluster([RestNode(f"data-{at}") for at in range(3)])) as url:
        code, report, _ = shardlift("check", url, "--to", target, "--json")
    assert code == 3
    assert [finding["rule"] for finding in report["findings"]] == ["version_hop_allowed"]


@pytest.mark.slow
@pytest.mark.parametrize("command", [("check",), ("upgrade", "--yes"), ("upgrade", "--yes", "--snapshot", "--reindex")])
def test_commands_report_one_finding(shardlift, command):
    assert shardlift("cluster", "create", "shop", "--image", "opensearch:2.19.4", "--driver", "sim")[0] == 0
    code, report, _ = shardlift(*command, "shop", "--to", "elasticsearch:9.5.3", "--json")
    assert code == 3
    assert [finding["rule"] for finding in report["findings"]] == ["version_hop_allowed"]


@pytest.mark.slow
def test_reindex_promises_no_upgrade_path(shardlift):
    assert shardlift("cluster", "create", "shop", "--image", "opensearch:2.19.4", "--driver", "sim")[0] == 0
    code, error, _ = shardlift("reindex", "shop", "--for", "elasticsearch:9.5.3", "--json")
    assert code == 3
    assert error["remedy"].startswith("choose a different target")


@pytest.mark.slow
@pytest.mark.asyncio(loop_scope="session")
async def test_web_ui_reports_one_finding(world: ApiProject) -> None:
    cluster = await add_cluster(world.api, world.credentials, "impossible", "az-a")
    browser = await sign_in_with_link(world.api, await create_sign_in_link(world.api, world.api.app.state.owner_token))
    page = await browser.get(f"/clusters/{cluster.id}/upgrade/report", params={"image": "elasticsearch:9.5.3"})
    assert "cannot be upgraded to Elasticsearch 9.5.3</h1>" in page.text
    assert "too old" not in page.text
