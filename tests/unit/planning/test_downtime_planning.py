"""Tests for planning a full-cluster restart: rules, plan, time estimate and check output."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from shardlift.errors import RefusedError, UsageError
from shardlift.model import (
    ALLOCATION_ENABLE,
    ClusterSettings,
    Health,
    HealthSeen,
    HostSeen,
    Kept,
    Policy,
    Readiness,
    Severity,
    Strategy,
    SubStep,
    TaskKind,
)
from shardlift.model.requests import ReplaceRequest, RestartRequest, UpgradeRequest
from shardlift.planning.advice.by_hand import downtime_instruction, restart_instruction, upgrade_commands
from shardlift.planning.advice.runbook import runbook
from shardlift.planning.estimates.eta import eta
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.rules.lists import check_node, check_plan
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.summary.way_back import way_back
from shardlift.work.checking.reports import CheckReport
from tests.support.clusters.observations import (
    CLUSTER,
    HOST,
    NAMES,
    NEW,
    OLD,
    copy,
    index,
    member,
    rule_input,
    rules_of,
    with_downtime,
    with_roles,
)
from tests.support.clusters.rest_cluster import Member, RestCluster, serving
from tests.support.clusters.worlds import Lab

VIRTUAL_TIME = True
Command = Callable[..., tuple[int, Any, str]]
BLOCK, WARN = Severity.BLOCK, Severity.WARN
NOW = datetime(2026, 1, 5, 12, tzinfo=UTC)
DOWNTIME = Policy(downtime=True)
SAVED = frozenset({"books"})
RESTART: dict[str, Any] = {"kind": TaskKind.REBOOTING, "image": OLD}
MIXED = replace(CLUSTER, nodes=(CLUSTER.nodes[0], replace(CLUSTER.nodes[1], image_id=NEW.id)))
PACKAGED: dict[str, Any] = {"installed_as": "deb", "home": "/usr/share/opensearch"}


def health(status: Health) -> HealthSeen:
    return HealthSeen(status, 1, 1, 0, 0, 1, 0, timed_out=False)


def found(asked: RuleInput) -> list[tuple[str, Severity]]:
    return [(one.rule, one.severity) for one in check_plan(asked)]


def before_the_stop(asked: RuleInput) -> set[str]:
    first, *others = asked.cluster.nodes
    return rules_of(check_node(replace(asked, node=first, mates=frozenset(node.name for node in others))))


def test_one_node_may_be_yellow_but_not_red_nor_in_a_snapshot() -> None:
    yellow = with_downtime(1, health=health(Health.YELLOW))
    assert (found(yellow), before_the_stop(yellow)) == ([], set())
    for rule, change in (
        ("cluster_healthy", {"health": health(Health.RED)}),
        ("no_running_snapshot", {"running_snapshots": 1}),
    ):
        asked = with_downtime(1, **change)
        assert (found(asked), before_the_stop(asked)) == ([(rule, BLOCK)], {rule})


@pytest.mark.parametrize("names", [NAMES[:1], (*NAMES[:2], "stranger-9-1")])
def test_no_node_may_stay_behind(names: tuple[str, ...]) -> None:
    asked = with_downtime(nodes=tuple(map(member, names)))
    assert rules_of(check_plan(asked), BLOCK) == before_the_stop(asked) == {"all_nodes_stop"}


def test_the_plan_has_one_batch_with_the_masters_last() -> None:
    asked = with_roles("master", "data", "data", downtime=True, keep_problems={}, node_s=40.0)
    plan, forecast, findings = plan_and_forecast(replace(asked, strategy=Strategy.IN_PLACE))
    assert plan is not None
    assert forecast is not None
    assert [[node.name for node in batch] for batch in plan.batches] == [[*NAMES[1:], NAMES[0]]]
    assert (plan.downtime, plan.downtime_s, plan.keeps, forecast.size_bytes, findings) == (True, 40.0, OLD.id, 0, ())
    assert not any(node.drained or node.moves_last_copies or node.canary or node.fresh_data for node in plan.nodes)


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        ({"keep_problems": None}, "only save it when it does the work on the hosts itself"),
        ({"keep_problems": {NAMES[0]: "/data has no hard links"}}, "/data has no hard links"),
        ({"cluster": MIXED}, "different images"),
    ],
)
def test_an_upgrade_that_keeps_nothing_says_so_and_needs_a_snapshot(change: dict[str, object], cause: str) -> None:
    plan, _, (warning, refusal) = plan_and_forecast(with_downtime(**change))
    assert (plan, cause in warning.evidence, refusal.severity) == (None, True, BLOCK)
    for way in ({"snapshotted": SAVED}, {"snapshot_first": True}):
        plan, _, findings = plan_and_forecast(with_downtime(**change, **way))
        assert plan is not None
        assert (plan.keeps, len(plan.nodes), findings) == (None, 2, (warning,))


def test_a_restart_needs_neither_files_nor_a_snapshot() -> None:
    plan, _, findings = plan_and_forecast(with_downtime(keep_problems=None, chosen=frozenset(NAMES[:2]), **RESTART))
    assert (plan and plan.keeps, plan and plan.downtime, findings) == (None, True, ())


@pytest.mark.parametrize(
    ("free", "data", "severity", "words"),
    [
        (600, 400, None, ""),
        (500, 400, WARN, "above a watermark"),
        (400, 400, WARN, "blocks writes"),
        (90, 400, BLOCK, "high"),
    ],
)
def test_kept_files_count_against_the_watermarks(free: int, data: int, severity: Severity | None, words: str) -> None:
    disk = {
        "nodes": (member(NAMES[0], disk_available_bytes=free),),
        "shards": (copy(NAMES[0], primary=True, size_bytes=data),),
    }
    existing = [("disk_watermarks", WARN)] if severity is BLOCK else []  # the disk is above the high watermark
    findings = check_plan(with_downtime(1, **disk))
    assert [(one.rule, one.severity) for one in findings[: len(existing)]] == existing
    findings = findings[len(existing) :]
    assert [(one.severity, words in one.reason) for one in findings] == ([(severity, True)] if severity else [])
    assert found(with_downtime(1, chosen=frozenset(NAMES[:1]), **disk, **RESTART)) == existing


def test_a_transient_setting_must_not_hide_a_restriction() -> None:
    hidden = ClusterSettings({ALLOCATION_ENABLE: "none"}, {ALLOCATION_ENABLE: "all"})
    assert found(with_downtime(settings=hidden)) == [("no_transient_settings", BLOCK)]
    assert not found(with_downtime(settings=ClusterSettings({"a.b": "1"}, {"a.b": "1"})))


@pytest.mark.parametrize(
    ("settings", "severities"),
    [
        ({"gateway.recover_after_data_nodes": "2", "gateway.expected_data_nodes": "2"}, []),
        ({"gateway.expected_data_nodes": "2", "gateway.recover_after_time": "9m"}, []),
        ({"gateway.expected_data_nodes": "3"}, [WARN]),
        ({"gateway.recover_after_time": "9m"}, [WARN]),
        ({"gateway.recover_after_master_nodes": "3"}, [BLOCK]),
    ],
)
def test_the_gateway_must_not_wait_for_nodes_that_do_not_exist(
    settings: dict[str, str], severities: list[Severity]
) -> None:
    asked = with_downtime(readiness=Readiness(hosts=(HostSeen(NAMES[0], settings, 21, own_java=False),)))
    assert found(asked) == [("cluster_can_form", one) for one in severities]


@pytest.mark.parametrize("kind", [TaskKind.UPGRADING, TaskKind.REPLACING, TaskKind.AZ_MIGRATION, TaskKind.REBOOTING])
def test_only_a_restart_may_come_before_finalize(kind: TaskKind) -> None:
    kept = replace(CLUSTER, kept=Kept("task", OLD.id, OLD.reference, NOW))
    remedies = [one.remedy for one in check_plan(rule_input(cluster=kept, kind=kind))]
    named = [f"task finalize {kept.name}" in one and f"task rollback {kept.name}" in one for one in remedies]
    assert named == ([] if kind is TaskKind.REBOOTING else [True])


@pytest.mark.parametrize(
    "asked",
    [
        with_downtime(1, downtime=False),
        with_downtime(2, downtime=False),
        with_downtime(1, downtime=False, chosen=frozenset(NAMES[:1]), **RESTART),
        with_roles("data+master", "data", "data"),
        with_roles("data+master", "master", "master", shards=(copy(NAMES[0], primary=True),)),
        with_roles(
            "data+master",
            "master",
            "master",
            shards=(copy(NAMES[0], primary=True),),
            strategy=Strategy.IN_PLACE,
            chosen=frozenset(NAMES),
            **RESTART,
        ),
    ],
)
def test_a_small_cluster_is_refused_and_learns_of_the_option_once(asked: RuleInput) -> None:
    plan, _, findings = plan_and_forecast(asked)
    (offer,) = (one for one in findings if "--downtime" in one.remedy)
    assert (plan, offer.severity, offer.remedy.endswith("1 to 4 minutes (estimated)")) == (None, BLOCK, True)


def stages(asked: RuleInput) -> list[str]:
    plan, forecast, findings = plan_and_forecast(asked)
    facts = way_back(asked.cluster, [CheckReport.of(asked, findings, plan, forecast)], NOW, snapshot=False)
    return [fact.answer for fact in facts]


def test_a_check_promises_no_rejection_that_would_be_refused() -> None:
    closed = rule_input(Strategy.IN_PLACE, canary=True, indices=(index(), index("shut", closed=True)))
    plan, _, _ = plan_and_forecast(closed)
    assert (stages(closed), ["shut" in warning for warning in plan.warnings]) == (["No snapshot"], [True])

    nodes = [member(name, "2.19.4" if name == plan.canary.name else "2.19.5") for name in NAMES]
    assert stages(rule_input(canary=True, nodes=tuple(nodes))) == ["No snapshot"], "no other node is as old"


def test_a_check_promises_only_the_ways_back_that_exist() -> None:
    canary = rule_input(canary=True)
    no_package = dict.fromkeys(NAMES[1:2], replace(HOST, offered=(str(NEW.version),)))
    halfway = replace(CLUSTER, nodes=(*MIXED.nodes, CLUSTER.nodes[2]))
    assert stages(rule_input()) == stages(replace(canary, cluster=halfway)) == ["No snapshot"]
    assert stages(canary) == ["Reject the canary before approving it", "No snapshot"]
    assert stages(replace(canary, strategy=Strategy.SURGE)) == ["No snapshot"]
    assert stages(replace(canary, hosts=no_package)) == ["Not available for the canary", "No snapshot"]
    assert stages(with_downtime(snapshotted=None)) == ["Available until you finalize", "Unknown"]
    assert stages(with_downtime(keep_problems=None, snapshotted=SAVED)) == [
        "Not available",
        "Every index is in a snapshot",
    ]


def test_by_hand_all_nodes_stop_before_any_starts() -> None:
    node = member(NAMES[0], **PACKAGED)
    words = downtime_instruction(node, NEW)
    order = [
        words.index(one)
        for one in ("--download-only", "systemctl stop", "before you start any", str(upgrade_commands(node, NEW)))
    ]
    assert order == sorted(order)
    for other in (downtime_instruction(None, NEW), restart_instruction(node, DOWNTIME)):
        assert "before you start any" in other


def test_a_runbook_downloads_everywhere_then_stops_all_and_starts_the_master_first() -> None:
    nodes = tuple(member(name, **PACKAGED) for name in NAMES[:2])
    asked = with_downtime(nodes=nodes, keep_problems=None, snapshotted=SAVED)
    plan = plan_and_forecast(asked)[0]
    assert plan is not None
    on_hosts = [
        (one.where, "systemctl stop" in one.command, "systemctl restart" in one.command)
        for one in runbook(asked, plan)
        if one.where in NAMES
    ]
    master, other = NAMES[:2]
    assert on_hosts == [
        *((name, False, False) for name in (other, master)),
        *((name, True, False) for name in (other, master)),
        *((name, True, True) for name in (master, other)),
    ]


@pytest.mark.lab(nodes=2)
async def test_the_eta_counts_from_the_first_stop_and_gives_up_when_it_has_passed(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE, policy=DOWNTIME)
    stopped = replace(
        task, steps=tuple(replace(row, begin=NOW) if row.order == SubStep.NODE_SHUTDOWN else row for row in task.steps)
    )
    before, during = eta(task, NOW), eta(stopped, NOW + timedelta(seconds=100))
    assert before is not None
    assert during is not None
    assert (before.low_s, before.left_s, before.high_s, during.left_s) == (60, 150, 240, 50)
    assert eta(stopped, NOW + timedelta(seconds=241)) is None


@pytest.mark.lab(nodes=2)
async def test_the_hosts_decide_whether_a_task_keeps_files(lab: Lab) -> None:
    request = UpgradeRequest(lab.cluster.id, NEW.id, policy=DOWNTIME)
    lab.world.nodes[lab.cluster.nodes[0].name].keep_problem = "no hard links"
    with pytest.raises(RefusedError) as refusal:
        await lab.service.upgrade(request)
    assert rules_of(refusal.value.findings) == {"way_back_exists"}
    lab.world.nodes[lab.cluster.nodes[0].name].keep_problem = ""
    task = await lab.service.upgrade(request)
    assert (task.plan.keeps, task.strategy, task.policy.downtime) == (OLD.id, Strategy.IN_PLACE, True)


async def test_only_an_upgrade_and_a_restart_of_all_nodes_have_a_downtime(lab: Lab) -> None:
    name = lab.cluster.nodes[0].name
    for move in (
        ReplaceRequest(lab.cluster.id, name, policy=DOWNTIME),
        RestartRequest(lab.cluster.id, "node", name, DOWNTIME),
    ):
        with pytest.raises(UsageError, match="downtime"):
            await lab.service.move(move)


def test_options_that_need_other_nodes_are_wrong_usage(books: Command) -> None:
    for option in (["--canary"], ["--strategy", "drain"], ["--batch-size", "2"]):
        for start in (["upgrade", "books"], ["check", "http://127.0.0.1:9"]):
            code, _, err = books(*start, "--to", "3.4", "--downtime", *option)
            assert (code, f"omit {option[0]} or --downtime" in err) == (2, True), err


def test_the_check_prints_the_command_that_begins_its_downtime(books: Command) -> None:
    out = books("check", "books", "--downtime")[1]
    assert ("downtime_needed" in out, "full-cluster restart of 3 nodes" in out, "Nodes up" in out) == (
        True,
        True,
        False,
    )
    _, *words, _ = shlex.split(out.splitlines()[-1])
    task = books(*words, "--json")[1]
    assert (task["policy"]["downtime"], len(task["batches"])) == (True, 1)


def test_a_check_by_url_plans_a_downtime_without_a_rollback(shardlift: Command) -> None:
    with serving(RestCluster([Member("data-0")])) as url:
        code, report, _ = shardlift("check", url, "--to", "3.4", "--downtime", "--json")
    blocking = {one["rule"] for one in report["findings"] if one["severity"] == BLOCK}
    facts = {one["label"]: one["answer"] for one in report["summary"]["facts"]}
    assert (code, blocking, facts["Rollback"], report["downtime"]) == (3, {"way_back_exists"}, "Not available", True)
