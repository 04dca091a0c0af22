"""Findings fit the task at hand: they name only its options, and call only an upgrade an upgrade."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest
import typer

from shardlift.cli import moves
from shardlift.cli.existing import snapshots
from shardlift.model import ClusterSettings, Finding, Severity, Strategy, TaskKind
from shardlift.planning.dry_run import plan_and_forecast
from shardlift.planning.remedies import remedy
from shardlift.planning.rules.lists import check_node
from shardlift.planning.rules.rule_input import RuleInput
from tests.observations import AWARENESS, CLUSTER, NAMES, OLD, copy, index, member, rule_input, with_roles
from tests.unit.test_rules import BLOCKS, BLOCKS_ORDER, WARNS

TASKS: dict[str, tuple[str, dict[str, object]]] = {
    "restart": ("restart", {"kind": TaskKind.REBOOTING, "strategy": Strategy.IN_PLACE}),
    "replace": ("replace", {"kind": TaskKind.REPLACING, "strategy": Strategy.DRAIN}),
    "unsaved": ("replace", {"kind": TaskKind.REPLACING, "strategy": Strategy.IN_PLACE, "unsaved": True}),
    "migrate": ("migrate", {"kind": TaskKind.AZ_MIGRATION, "strategy": Strategy.DRAIN}),
}
DECIDERS = (
    "enable", "closed_index", "filter", "shards_limit", "data_tier", "awareness",
    "disk_threshold", "node_version", "same_shard", "no_node",
)  # fmt: skip
ONE_NODE = rule_input(cluster=replace(CLUSTER, nodes=CLUSTER.nodes[:1]), nodes=(member(NAMES[0]),), shards=())
TROUBLES = (*BLOCKS.values(), *WARNS.values(), *(one for one, _ in BLOCKS_ORDER.values()), ONE_NODE)
MOUNTED = {"index.store.type": "snapshot", "index.store.snapshot.partial": "true"}


def as_task(asked: RuleInput, task: str) -> RuleInput:
    """Return the question for all nodes, which keep their release."""
    first = asked.seen.nodes[0]
    image = replace(OLD, engine=first.engine, version=first.version)
    chosen = frozenset(node.name for node in asked.cluster.nodes)
    more = {"image": image, "chosen": chosen, "budget": 1, "canary": asked.canary and task == "restart"}
    return replace(asked, **more, **TASKS[task][1])  # type: ignore[arg-type]


def options_of(command: str) -> set[str]:
    app = typer.Typer()
    app.command()(getattr(moves, command))
    return {name for one in typer.main.get_command(app).params for name in one.opts}


def words(finding: Finding) -> str:
    return f"{finding.reason}; {finding.remedy}"


@pytest.mark.parametrize("task", TASKS)
def test_no_finding_of_a_restart_or_a_move_speaks_of_an_upgrade_or_its_options(task: str) -> None:
    texts = {words(one) for trouble in TROUBLES for one in plan_and_forecast(as_task(trouble, task))[2]}
    texts |= {remedy(as_task(rule_input(), task), "books", decider) for decider in DECIDERS}
    # A command of its own, between backticks, has options of its own.
    texts = {re.sub("`[^`]*`", "", text) for text in texts}
    assert {text for text in texts if re.search("upgrad|strateg|batch", text)} == set()
    assert {name for text in texts for name in re.findall(r"--[a-z-]+", text)} <= options_of(TASKS[task][0])


def test_a_task_that_has_begun_offers_no_strategy() -> None:
    begun = [replace(trouble, node=node) for trouble in TROUBLES for node in trouble.cluster.nodes]
    texts = {words(one) for asked in begun for one in check_node(asked)}
    texts |= {remedy(begun[0], "books", decider) for decider in DECIDERS}
    assert {text for text in texts if "strateg" in text} == set()


def test_an_upgrade_is_offered_another_strategy_and_not_told_that_the_obstacle_is_harmless() -> None:
    shards = tuple(copy(name, primary=name == NAMES[0]) for name in NAMES)
    (finding,) = plan_and_forecast(rule_input(indices=(index(replicas=2),), shards=shards))[2]
    assert (finding.rule, "or use the strategy in_place" in finding.remedy) == ("copies_fit", True)


def test_only_an_upgrade_cannot_be_undone() -> None:
    assert snapshots({"snapshots": {"missing": None}, "move": "restart"}) == "unknown"


@pytest.mark.parametrize("task", ["replace", "migrate"])
def test_a_security_index_on_every_node_blocks_no_move(task: str) -> None:
    asked = rule_input(
        nodes=tuple(member(name, attributes={"zone": zone}) for name, zone in zip(NAMES, "aab", strict=True)),
        settings=ClusterSettings(defaults={AWARENESS + "attributes": "zone"}),
        indices=(index(replicas=2, settings={"index.auto_expand_replicas": "0-all"}),),
        shards=tuple(copy(name, primary=name == NAMES[0]) for name in NAMES),
    )
    assert plan_and_forecast(as_task(asked, task))[2] == ()


@pytest.mark.parametrize(
    ("role", "settings"), [("data_frozen", MOUNTED), ("search", {"index.store.type": "remote_snapshot"})]
)
def test_a_mounted_index_moves_within_its_tier_or_blocks_a_restart(role: str, settings: dict[str, str]) -> None:
    def restart(*roles: str) -> RuleInput:
        mounted = {"indices": (index(replicas=0, settings=settings),), "shards": (copy(NAMES[1], primary=True),)}
        return replace(as_task(with_roles(*roles, **mounted), "restart"), chosen=frozenset({NAMES[1]}))

    plan, forecast, _ = plan_and_forecast(restart("data+master", role, role))
    assert plan is not None
    assert forecast is not None
    assert [target.node for target in forecast.nodes[0].targets] == [NAMES[2]]
    findings = plan_and_forecast(restart("data+master", role, "data"))[2]
    (finding,) = (one for one in findings if one.severity is Severity.BLOCK)
    assert "no data is lost" in finding.remedy
