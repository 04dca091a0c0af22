"""Tests that the plan adds a temporary master while dedicated masters change zones, if the engine allows it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from shardlift.model import ClusterSettings, EngineKind, InstanceType, Severity, Strategy, TaskKind, Version
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import member, rule_input
from tests.support.clusters.worlds import make_cluster

A, D = "zone-a", "zone-d"
SPARE_NAME = "lab-1-spare-master"
DATA, MASTER, BOTH = frozenset({"data"}), frozenset({"cluster_manager"}), frozenset({"data", "cluster_manager"})


def moving(strategy: Strategy = Strategy.DRAIN, *, masters: int = 3, to: str = D, **more: object) -> RuleInput:
    """Return rule input for moving three data nodes and the given number of dedicated masters to another zone."""
    cluster = make_cluster("p" * 32, 3, (A,), masters=(A,) * masters)
    nodes = tuple(
        member(node.name, roles=DATA if node.instance_type is InstanceType.ESS else MASTER) for node in cluster.nodes
    )
    names = [node.name for node in nodes]
    made: dict[str, object] = {
        "nodes": nodes,
        "elected": names[-1],
        "shards": (),
        "indices": (),
        "cluster": cluster,
        "kind": TaskKind.AZ_MIGRATION,
        "chosen": frozenset(names),
        "to_zones": dict.fromkeys(names, to),
    }
    return rule_input(strategy, **{**made, **more})


def on_elasticsearch_6(asked: RuleInput, least: str | None) -> RuleInput:
    """Return the same rule input for Elasticsearch 6, with the given `minimum_master_nodes` setting."""
    nodes = tuple(
        replace(
            node,
            engine=EngineKind.ELASTICSEARCH,
            version=Version(6, 8, 23),
            roles=node.roles - MASTER | ({"master"} if node.roles & MASTER else set()),
        )
        for node in asked.seen.nodes
    )
    settings = ClusterSettings({} if least is None else {"discovery.zen.minimum_master_nodes": least})
    return replace(asked, seen=replace(asked.seen, nodes=nodes, settings=settings, voting=None))


@pytest.mark.parametrize(
    ("masters", "least", "added"),
    [(3, "2", False), (3, None, False), (3, "soon", False), (4, "3", True), (5, "3", False), (6, "4", True)],
)
def test_elasticsearch_6_gets_one_only_if_its_minimum_stays_a_majority(
    masters: int, least: str | None, *, added: bool
) -> None:
    """With `minimum_master_nodes` set to 2, a fourth master would allow a split brain."""
    asked = on_elasticsearch_6(moving(masters=masters), least)
    plan, _, findings = plan_and_forecast(asked)
    assert plan is not None, findings
    assert any(node.has_temporary_master for node in plan.nodes) is added
    found = [one for one in findings if one.rule == "master_quorum"]
    assert [one.severity for one in found] == ([] if added else [Severity.WARN])
    assert all("minimum_master_nodes" in one.evidence for one in found)


def test_surge_has_a_spare_node_and_a_temporary_master() -> None:
    plan, forecast, findings = plan_and_forecast(moving(Strategy.SURGE))
    assert plan is not None, findings
    assert forecast is not None
    spares = [node.spare for node in plan.nodes]
    assert spares == ["lab-1-spare-4"] * 3 + [SPARE_NAME] * 3
    assert [node.has_temporary_master for node in plan.nodes] == [False] * 3 + [True] * 3
    assert [node.creates_spare for node in plan.nodes] == [True, False, False] * 2
    assert [node.empties_spare for node in plan.nodes] == [False, False, True] * 2


def test_the_repair_of_a_missing_master_needs_none() -> None:
    asked = moving()
    out = asked.cluster.nodes[-2].name
    here = tuple(node for node in asked.seen.nodes if node.name != out)
    plan, _, findings = plan_and_forecast(replace(asked, seen=replace(asked.seen, nodes=here)))
    assert plan is not None, findings
    replaced = [node.name for node in plan.nodes if node.has_temporary_master]
    assert plan.nodes[0].name == out
    assert replaced == [node.name for node in plan.nodes[-2:]]


def test_masters_with_data_need_none() -> None:
    asked = moving()
    nodes = tuple(replace(node, roles=BOTH) for node in asked.seen.nodes)
    plan, _, findings = plan_and_forecast(replace(asked, seen=replace(asked.seen, nodes=nodes)))
    assert plan is not None, findings
    assert not any(node.has_temporary_master for node in plan.nodes)


@pytest.mark.parametrize("kind", [TaskKind.UPGRADING, TaskKind.REBOOTING, TaskKind.REPLACING])
def test_other_tasks_need_none(kind: TaskKind) -> None:
    plan, _, findings = plan_and_forecast(moving(kind=kind, to_zones={}))
    assert plan is not None, findings
    assert not any(node.has_temporary_master for node in plan.nodes)
