"""Tests that the plan adds a temporary master while dedicated masters change zones, if the engine allows it."""

from dataclasses import replace

import pytest

from shardlift.model import ClusterSettings, EngineKind, InstanceType, Severity, Strategy, TaskKind, Version
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import make_observed_node, make_rule_input
from tests.support.clusters.worlds import make_cluster

A, D = "zone-a", "zone-d"
SPARE_NAME = "lab-1-spare-master"
DATA, MASTER, BOTH = frozenset({"data"}), frozenset({"cluster_manager"}), frozenset({"data", "cluster_manager"})


def make_migration_input(
    strategy: Strategy = Strategy.DRAIN, *, masters: int = 3, to: str = D, **more: object
) -> RuleInput:
    """Return rule input for moving three data nodes and the given number of dedicated masters to another zone."""
    cluster = make_cluster("p" * 32, 3, (A,), masters=(A,) * masters)
    nodes = tuple(
        make_observed_node(node.name, roles=DATA if node.instance_type is InstanceType.ESS else MASTER)
        for node in cluster.nodes
    )
    names = [node.name for node in nodes]
    defaults: dict[str, object] = {
        "nodes": nodes,
        "elected_master": names[-1],
        "shards": (),
        "indices": (),
        "cluster": cluster,
        "kind": TaskKind.AZ_MIGRATION,
        "selected_nodes": frozenset(names),
        "to_zones": dict.fromkeys(names, to),
    }
    return make_rule_input(strategy, **{**defaults, **more})


def convert_to_elasticsearch_6(inputs: RuleInput, least: str | None) -> RuleInput:
    """Return the same rule input for Elasticsearch 6, with the given `minimum_master_nodes` setting."""
    nodes = tuple(
        replace(
            node,
            engine=EngineKind.ELASTICSEARCH,
            version=Version(6, 8, 23),
            roles=node.roles - MASTER | ({"master"} if node.roles & MASTER else set()),
        )
        for node in inputs.observation.nodes
    )
    settings = ClusterSettings({} if least is None else {"discovery.zen.minimum_master_nodes": least})
    return replace(inputs, observation=replace(inputs.observation, nodes=nodes, settings=settings, voting=None))


@pytest.mark.parametrize(
    ("masters", "least", "added"),
    [(3, "2", False), (3, None, False), (3, "soon", False), (4, "3", True), (5, "3", False), (6, "4", True)],
)
def test_elasticsearch_6_gets_temporary_master_only_if_quorum_is_safe(
    masters: int, least: str | None, *, added: bool
) -> None:
    """With `minimum_master_nodes` set to 2, a fourth master would allow a split brain."""
    inputs = convert_to_elasticsearch_6(make_migration_input(masters=masters), least)
    plan, _, findings = plan_and_forecast(inputs)
    assert plan is not None, findings
    assert any(node.has_temporary_master for node in plan.nodes) is added
    quorum_findings = [finding for finding in findings if finding.rule == "master_quorum"]
    assert [finding.severity for finding in quorum_findings] == ([] if added else [Severity.WARN])
    assert all("minimum_master_nodes" in finding.evidence for finding in quorum_findings)


def test_surge_plan_has_spare_node_and_temporary_master() -> None:
    plan, forecast, findings = plan_and_forecast(make_migration_input(Strategy.SURGE))
    assert plan is not None, findings
    assert forecast is not None
    spares = [node.spare for node in plan.nodes]
    assert spares == ["lab-1-spare-4"] * 3 + [SPARE_NAME] * 3
    assert [node.has_temporary_master for node in plan.nodes] == [False] * 3 + [True] * 3
    assert [node.creates_spare for node in plan.nodes] == [True, False, False] * 2
    assert [node.empties_spare for node in plan.nodes] == [False, False, True] * 2


def test_repair_of_missing_master_needs_no_temporary_master() -> None:
    inputs = make_migration_input()
    missing = inputs.cluster.nodes[-2].name
    members = tuple(node for node in inputs.observation.nodes if node.name != missing)
    plan, _, findings = plan_and_forecast(replace(inputs, observation=replace(inputs.observation, nodes=members)))
    assert plan is not None, findings
    replaced = [node.name for node in plan.nodes if node.has_temporary_master]
    assert plan.nodes[0].name == missing
    assert replaced == [node.name for node in plan.nodes[-2:]]


def test_masters_with_data_role_need_no_temporary_master() -> None:
    inputs = make_migration_input()
    nodes = tuple(replace(node, roles=BOTH) for node in inputs.observation.nodes)
    plan, _, findings = plan_and_forecast(replace(inputs, observation=replace(inputs.observation, nodes=nodes)))
    assert plan is not None, findings
    assert not any(node.has_temporary_master for node in plan.nodes)


@pytest.mark.parametrize("kind", [TaskKind.UPGRADING, TaskKind.REBOOTING, TaskKind.REPLACING])
def test_temporary_master_is_used_only_for_zone_migration(kind: TaskKind) -> None:
    plan, _, findings = plan_and_forecast(make_migration_input(kind=kind, to_zones={}))
    assert plan is not None, findings
    assert not any(node.has_temporary_master for node in plan.nodes)
