"""Tests that remedies match the task type and warn before any destructive action."""

from __future__ import annotations

import math
import re
from dataclasses import replace
from urllib.parse import unquote

import pytest
import typer

from shardlift.cli.commands import moves
from shardlift.cli.display.findings import parts_to_copy
from shardlift.model import ClusterSettings, EngineKind, Finding, Severity, Strategy, TaskKind, Version
from shardlift.planning.advice.changes import each_change
from shardlift.planning.advice.remedies import remedy
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.rules.lists import check_node
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import (
    AWARENESS,
    CLUSTER,
    NAMES,
    OLD,
    copy,
    index,
    member,
    rule_input,
    to_elasticsearch_9,
    with_roles,
)
from tests.support.planning.rule_cases import BLOCKS, BLOCKS_ORDER, WARNS
from tests.support.remedies.reading import Ask, Way, commands, ways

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
    """Return the rule input for a task of the given type that covers all nodes and keeps their version."""
    first = asked.seen.nodes[0]
    image = replace(OLD, engine=first.engine, version=first.version)
    chosen = frozenset(node.name for node in asked.cluster.nodes)
    more = {
        "image": image,
        "chosen": chosen,
        "budget": 1,
        "canary": asked.canary and task == "restart",
        "downtime": asked.downtime and task == "restart",
        "unsaved": False,
    }
    return replace(asked, **(more | TASKS[task][1]))  # type: ignore[arg-type]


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
    # Ignore commands in backticks, which have their own options.
    texts = {re.sub("`[^`]*`", "", text) for text in texts}
    assert {text for text in texts if re.search("upgrad|strateg|batch", text)} == set()
    assert {name for text in texts for name in re.findall(r"--[a-z-]+", text)} <= options_of(TASKS[task][0])


def test_a_finding_lists_every_command_and_request_in_its_remedy() -> None:
    findings = [one for trouble in TROUBLES for one in plan_and_forecast(trouble)[2]]
    findings += [one for task in TASKS for trouble in TROUBLES for one in plan_and_forecast(as_task(trouble, task))[2]]
    in_text = {one: {part for part, to_copy in parts_to_copy(one.remedy) if to_copy} for one in findings}
    assert sum(map(bool, in_text.values())) >= 20
    assert [one for one, expected in in_text.items() if set(one.as_dict()["commands"]) != expected] == []


def test_a_task_that_has_begun_offers_no_strategy() -> None:
    begun = [replace(trouble, node=node) for trouble in TROUBLES for node in trouble.cluster.nodes]
    texts = {words(one) for asked in begun for one in check_node(asked)}
    texts |= {remedy(begun[0], "books", decider) for decider in DECIDERS}
    assert {text for text in texts if "strateg" in text} == set()


def test_an_upgrade_is_offered_another_strategy_and_not_told_that_the_obstacle_is_harmless() -> None:
    shards = tuple(copy(name, primary=name == NAMES[0]) for name in NAMES)
    (finding,) = plan_and_forecast(rule_input(indices=(index(replicas=2),), shards=shards))[2]
    assert (finding.rule, "or use the in_place strategy" in finding.remedy) == ("copies_fit", True)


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


def destroys(way: Way, asked: RuleInput) -> bool:
    """Return whether a remedy option deletes an index or reduces a shard below its number of started copies."""
    for method, path, body in way.requests:
        names = unquote(path.split("/")[1]).split(",")
        if method == "DELETE" and (not path.startswith("/_") or path.startswith("/_dangling")):
            return True
        started = [sum(one.serving for one in group) for key, group in asked.seen.groups.items() if key[0] in names]
        if (body or {}).get("index.number_of_replicas", math.inf) + 1 < max(started, default=0):
            return True
    return False


def test_a_way_out_that_destroys_something_says_so_and_comes_last() -> None:
    everywhere = tuple(copy(name, primary=name == NAMES[0]) for name in NAMES)
    troubles = (*TROUBLES, rule_input(indices=(index(replicas=2),), shards=everywhere))
    offered = [(one.remedy, asked) for asked in troubles for one in plan_and_forecast(asked)[2]]
    offered += [(remedy(asked, "books", decider), asked) for asked in troubles for decider in DECIDERS]
    assert any(destroys(way, asked) for text, asked in offered for way in ways(text))
    for text, asked in offered:
        *first, last = ways(text)
        assert not any(way.admits_loss or destroys(way, asked) for way in first), text
        assert last.admits_loss or not destroys(last, asked), text


def changes_of(rule: str, asked: RuleInput) -> list[Ask]:
    found = next(one for one in plan_and_forecast(asked)[2] if one.rule == rule)
    return [ask for way in ways(found.remedy) for ask in way.requests if ask[0] != "GET"]


@pytest.mark.parametrize(
    ("reason", "offered"),
    [("REPLICA_ADDED", [("PUT", "/books/_settings", {"index.number_of_replicas": 2})]), ("NODE_LEFT", [])],
)
def test_only_a_replica_that_waits_for_no_node_is_given_up(reason: str, offered: list[Ask]) -> None:
    waiting = replace(copy(None, primary=False), unassigned_reason=reason)
    shards = (*(copy(name, primary=name == NAMES[0]) for name in NAMES), waiting)
    assert changes_of("cluster_healthy", rule_input(indices=(index(replicas=3),), shards=shards)) == offered


def test_an_index_that_wants_two_replicas_is_not_offered_one() -> None:
    shards = (copy(NAMES[0], primary=True), copy(None, primary=False), copy(None, primary=False))
    asked = rule_input(Strategy.IN_PLACE, indices=(index(replicas=2),), shards=shards)
    assert changes_of("last_started_copy", asked) == []


@pytest.mark.parametrize(("name", "marked"), [(".security-7", True), (".security-6", False), (".kibana_7_001", True)])
def test_the_engine_itself_rebuilds_its_system_indices(name: str, marked: bool) -> None:
    old = replace(index(name, created_on=Version(7, 17, 0)), created_by=EngineKind.ELASTICSEARCH, system=marked)
    asked = to_elasticsearch_9()
    asked = replace(asked, seen=replace(asked.seen, indices=(old,), shards=()))
    assert changes_of("index_compatible", asked) == [("POST", "/_migration/system_features", None)]


def test_the_users_of_opensearch_are_saved_before_their_index_is_deleted() -> None:
    asked = rule_input(indices=(index(".opendistro_security", created_on=Version(1, 3, 20)),), shards=())
    (finding,) = plan_and_forecast(asked)[2]
    assert [line.split()[1] for line in commands(finding.remedy)] == ["-backup", "-dci", "-cd"]
    assert changes_of("index_compatible", asked) == []


def test_the_exclusion_of_the_running_task_outlasts_a_remedy() -> None:
    key, ours, theirs = "cluster.routing.allocation.exclude._id", f"id-{NAMES[0]}", f"id-{NAMES[1]}"
    for value, left in ((ours, []), (f"{ours},{theirs}", [{"persistent": {key: ours}}])):
        asked = rule_input(settings=ClusterSettings({key: value}), own_tokens=frozenset({ours}))
        assert [body for way in ways(remedy(asked, "books", "filter")) for _, _, body in way.requests] == left


def test_requests_for_many_indices_fit_into_a_line_of_http() -> None:
    names = [f"logs-%{at:05}" for at in range(1000)]
    paths = [ways(line)[0].requests[0][1] for line in each_change(names, {"index.number_of_replicas": 1})]
    assert max(map(len, paths)) < 4000
    assert [unquote(name) for path in paths for name in path.split("/")[1].split(",")] == names
