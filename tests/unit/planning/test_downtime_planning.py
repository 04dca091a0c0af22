"""Tests for planning a full-cluster restart: rules, plan, time estimate and check output."""

import shlex
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from shardlift.admission.checks.reports import CheckReport
from shardlift.errors import RefusedError, UsageError
from shardlift.model import (
    ALLOCATION_ENABLE,
    ClusterSettings,
    Health,
    ObservedHealth,
    ObservedHost,
    Policy,
    Readiness,
    RollbackData,
    Severity,
    Strategy,
    SubStep,
    TaskKind,
)
from shardlift.model.requests import ReplaceRequest, RestartRequest, UpgradeRequest
from shardlift.planning.advice.manual_upgrade import (
    build_upgrade_command,
    describe_full_restart_upgrade,
    describe_manual_restart,
)
from shardlift.planning.advice.runbook import build_runbook
from shardlift.planning.estimates.eta import compute_eta
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.rules.registry import check_node, check_plan
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.summary.recovery_options import describe_recovery_options
from tests.support.clusters.observations import (
    CLUSTER,
    HOST,
    NAMES,
    NEW,
    OLD,
    get_rule_ids,
    make_full_restart_input,
    make_input_with_roles,
    make_observed_index,
    make_observed_node,
    make_rule_input,
    make_shard_copy,
)
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster
from tests.support.clusters.worlds import SimulationLab
from tests.support.planning.default_settings import keep_old_defaults

VIRTUAL_TIME = True
Command = Callable[..., tuple[int, Any, str]]
BLOCK, WARN = Severity.BLOCK, Severity.WARN
NOW = datetime(2026, 1, 5, 12, tzinfo=UTC)
DOWNTIME = Policy(downtime=True)
SAVED = frozenset({"books"})
RESTART: dict[str, Any] = {"kind": TaskKind.REBOOTING, "image": OLD}
MIXED = replace(CLUSTER, nodes=(CLUSTER.nodes[0], replace(CLUSTER.nodes[1], image_id=NEW.id)))
PACKAGED: dict[str, Any] = {"installed_as": "deb", "home": "/usr/share/opensearch"}


def make_health(status: Health) -> ObservedHealth:
    return ObservedHealth(status, 1, 1, 0, 0, 1, 0, timed_out=False)


def list_findings(inputs: RuleInput) -> list[tuple[str, Severity]]:
    return [(finding.rule, finding.severity) for finding in check_plan(inputs)]


def check_before_stop(inputs: RuleInput) -> set[str]:
    first, *others = inputs.cluster.nodes
    return get_rule_ids(check_node(replace(inputs, node=first, batch_peers=frozenset(node.name for node in others))))


def test_full_cluster_restart_allows_yellow_health_but_not_red_or_running_snapshot() -> None:
    yellow = make_full_restart_input(1, health=make_health(Health.YELLOW))
    assert (list_findings(yellow), check_before_stop(yellow)) == ([], set())
    for rule, at_request, change in (
        ("cluster_healthy", BLOCK, {"health": make_health(Health.RED)}),
        ("no_running_snapshot", Severity.WARN, {"running_snapshots": 1}),
    ):
        inputs = make_full_restart_input(1, **change)
        assert (list_findings(inputs), check_before_stop(inputs)) == ([(rule, at_request)], {rule})


@pytest.mark.parametrize("names", [NAMES[:1], (*NAMES[:2], "stranger-9-1")])
def test_full_cluster_restart_must_include_all_nodes(names: tuple[str, ...]) -> None:
    inputs = make_full_restart_input(nodes=tuple(map(make_observed_node, names)))
    assert get_rule_ids(check_plan(inputs), BLOCK) == check_before_stop(inputs) == {"all_nodes_stop"}


def test_plan_has_single_batch_with_masters_last() -> None:
    inputs = make_input_with_roles(
        "master", "data", "data", downtime=True, rollback_data_problems={}, node_downtime_s=40.0
    )
    plan, forecast, findings = plan_and_forecast(replace(inputs, strategy=Strategy.IN_PLACE))
    assert plan is not None
    assert forecast is not None
    assert [[node.name for node in batch] for batch in plan.batches] == [[*NAMES[1:], NAMES[0]]]
    assert (plan.downtime, plan.downtime_s, plan.keeps, forecast.size_bytes, findings) == (True, 40.0, OLD.id, 0, ())
    assert not any(node.drained or node.moves_last_copies or node.canary or node.fresh_data for node in plan.nodes)


@pytest.mark.parametrize(
    "change",
    [
        {"rollback_data_problems": None},
        {"rollback_data_problems": {NAMES[0]: "/data has no hard links"}},
        {"cluster": MIXED},
    ],
    ids=["no_host_access", "no_hard_links", "mixed_images"],
)
def test_upgrade_without_rollback_data_warns_and_requires_snapshot(change: dict[str, object], wording) -> None:
    plan, _, (warning, refusal) = plan_and_forecast(make_full_restart_input(**change, snapshot=False))
    assert (plan, refusal.severity) == (None, BLOCK)
    assert warning.evidence == wording
    for options in ({"snapshotted_indices": SAVED, "snapshot": False}, {}):
        plan, _, findings = plan_and_forecast(make_full_restart_input(**change, **options))
        assert plan is not None
        assert (plan.keeps, len(plan.nodes), findings) == (None, 2, (warning,))


def test_restart_requires_no_rollback_data_or_snapshot() -> None:
    plan, _, findings = plan_and_forecast(
        make_full_restart_input(rollback_data_problems=None, selected_nodes=frozenset(NAMES[:2]), **RESTART)
    )
    assert (plan and plan.keeps, plan and plan.downtime, findings) == (None, True, ())


@pytest.mark.parametrize(
    ("free", "data", "severity"), [(600, 400, None), (500, 400, WARN), (400, 400, WARN), (90, 400, BLOCK)]
)
def test_rollback_data_counts_toward_disk_watermarks(free: int, data: int, severity: Severity | None, wording) -> None:
    disk = {
        "nodes": (make_observed_node(NAMES[0], disk_available_bytes=free),),
        "shards": (make_shard_copy(NAMES[0], primary=True, size_bytes=data),),
    }
    existing = [("disk_watermarks", WARN)] if severity is BLOCK else []  # the disk is above the high watermark
    findings = check_plan(make_full_restart_input(1, **disk))
    assert [(finding.rule, finding.severity) for finding in findings[: len(existing)]] == existing
    findings = findings[len(existing) :]
    assert [finding.severity for finding in findings] == ([severity] if severity else [])
    assert [finding.reason for finding in findings] == wording
    assert list_findings(make_full_restart_input(1, selected_nodes=frozenset(NAMES[:1]), **disk, **RESTART)) == existing


def test_transient_setting_that_hides_disabled_allocation_blocks_full_cluster_restart() -> None:
    hidden = ClusterSettings({ALLOCATION_ENABLE: "none"}, {ALLOCATION_ENABLE: "all"})
    assert list_findings(make_full_restart_input(settings=hidden)) == [("no_transient_settings", BLOCK)]
    assert not list_findings(make_full_restart_input(settings=ClusterSettings({"a.b": "1"}, {"a.b": "1"})))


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
def test_gateway_settings_are_checked_against_node_count(settings: dict[str, str], severities: list[Severity]) -> None:
    inputs = keep_old_defaults(
        make_full_restart_input(
            readiness=Readiness(hosts=(ObservedHost(NAMES[0], settings, 21, has_custom_java=False),))
        )
    )
    assert list_findings(inputs) == [("cluster_can_form", severity) for severity in severities]


@pytest.mark.parametrize("kind", [TaskKind.UPGRADING, TaskKind.REPLACING, TaskKind.AZ_MIGRATION, TaskKind.REBOOTING])
def test_only_restart_is_allowed_until_upgrade_is_finalized(kind: TaskKind) -> None:
    cluster = replace(CLUSTER, kept=RollbackData("task", OLD.id, OLD.reference, NOW))
    remedies = [finding.remedy for finding in check_plan(make_rule_input(cluster=cluster, kind=kind))]
    named = [
        f"task finalize {cluster.name}" in remedy and f"task rollback {cluster.name}" in remedy for remedy in remedies
    ]
    assert named == ([] if kind is TaskKind.REBOOTING else [True])


@pytest.mark.parametrize(
    "rule_input",
    [
        make_full_restart_input(1, downtime=False),
        make_full_restart_input(2, downtime=False),
        make_full_restart_input(1, downtime=False, selected_nodes=frozenset(NAMES[:1]), **RESTART),
        make_input_with_roles("data+master", "data", "data"),
        make_input_with_roles("data+master", "master", "master", shards=(make_shard_copy(NAMES[0], primary=True),)),
        make_input_with_roles(
            "data+master",
            "master",
            "master",
            shards=(make_shard_copy(NAMES[0], primary=True),),
            strategy=Strategy.IN_PLACE,
            selected_nodes=frozenset(NAMES),
            **RESTART,
        ),
    ],
)
def test_cluster_too_small_for_rolling_restart_gets_one_finding_suggesting_downtime(
    rule_input: RuleInput, wording
) -> None:
    plan, _, findings = plan_and_forecast(rule_input)
    (offer,) = (finding for finding in findings if "--downtime" in finding.remedy)
    assert (plan, offer.severity) == (None, BLOCK)
    assert offer.remedy == wording


def list_recovery_options(inputs: RuleInput) -> list[str]:
    plan, forecast, findings = plan_and_forecast(inputs)
    facts = describe_recovery_options(
        inputs.cluster, [CheckReport.from_findings(inputs, findings, plan, forecast)], NOW
    )
    return [fact.answer for fact in facts]


def test_check_omits_canary_rejection_when_unavailable() -> None:
    closed = make_rule_input(
        Strategy.IN_PLACE, canary=True, indices=(make_observed_index(), make_observed_index("shut", closed=True))
    )
    plan, _, _ = plan_and_forecast(closed)
    restore_only = list_recovery_options(make_rule_input())
    assert list_recovery_options(closed) == restore_only
    assert ["shut" in warning for warning in plan.warnings] == [True]

    nodes = [make_observed_node(name, "2.19.4" if name == plan.canary.name else "2.19.5") for name in NAMES]
    assert list_recovery_options(make_rule_input(canary=True, nodes=tuple(nodes))) == restore_only, (
        "no other node runs the old version"
    )


def test_check_lists_only_available_recovery_options(wording) -> None:
    canary = make_rule_input(canary=True)
    no_package = dict.fromkeys(NAMES[1:2], replace(HOST, offered=(str(NEW.version),)))
    halfway = replace(CLUSTER, nodes=(*MIXED.nodes, CLUSTER.nodes[2]))
    (restore,) = list_recovery_options(make_rule_input())
    assert restore == wording(name="new_snapshot")
    assert list_recovery_options(replace(make_rule_input(), snapshot=False)) == wording(name="no_snapshot")
    assert list_recovery_options(replace(canary, cluster=halfway)) == [restore]
    assert list_recovery_options(replace(canary, strategy=Strategy.SURGE)) == [restore]
    assert list_recovery_options(canary) == wording(name="canary_can_be_rejected")
    assert list_recovery_options(replace(canary, hosts=no_package)) == wording(name="no_old_package")
    assert list_recovery_options(make_full_restart_input(snapshotted_indices=None)) == wording(name="rollback_data")
    snapshot_only = make_full_restart_input(rollback_data_problems=None, snapshotted_indices=SAVED)
    assert list_recovery_options(replace(snapshot_only, snapshot=False)) == wording(name="snapshot_only")


def test_manual_instructions_stop_all_nodes_before_starting_any(wording) -> None:
    node = make_observed_node(NAMES[0], **PACKAGED)
    text = describe_full_restart_upgrade(node, NEW)
    command = str(build_upgrade_command(node, NEW))
    assert text.index("--download-only") < text.index("systemctl stop") < text.index(command)
    assert text.replace(command, "<upgrade command>") == wording
    assert describe_full_restart_upgrade(None, NEW) == wording
    assert describe_manual_restart(node, DOWNTIME) == wording


def test_runbook_downloads_packages_before_stopping_nodes_and_starts_master_first() -> None:
    nodes = tuple(make_observed_node(name, **PACKAGED) for name in NAMES[:2])
    inputs = make_full_restart_input(nodes=nodes, rollback_data_problems=None, snapshotted_indices=SAVED)
    plan = plan_and_forecast(inputs)[0]
    assert plan is not None
    on_hosts = [
        (action.where, "systemctl stop" in action.command, "systemctl start" in action.command)
        for action in build_runbook(inputs, plan)
        if action.where in NAMES
    ]
    master, other = NAMES[:2]
    assert on_hosts == [
        *((name, False, False) for name in (other, master)),
        *((name, True, False) for name in (other, master)),
        *((name, True, True) for name in (master, other)),
    ]


@pytest.mark.lab(nodes=2)
async def test_eta_counts_from_first_stop_and_is_none_when_overdue(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=DOWNTIME)
    stopped = replace(
        task, steps=tuple(replace(row, begin=NOW) if row.order == SubStep.NODE_SHUTDOWN else row for row in task.steps)
    )
    before, during = compute_eta(task, NOW), compute_eta(stopped, NOW + timedelta(seconds=100))
    assert before is not None
    assert during is not None
    assert (before.low_s, before.left_s, before.high_s, during.left_s) == (60, 150, 240, 50)
    assert compute_eta(stopped, NOW + timedelta(seconds=241)) is None


@pytest.mark.lab(nodes=2)
async def test_rollback_data_requires_support_on_all_hosts(lab: SimulationLab) -> None:
    request = UpgradeRequest(lab.cluster.id, NEW.id, policy=DOWNTIME, snapshot=False)
    lab.world.nodes[lab.cluster.nodes[0].name].keep_problem = "no hard links"
    with pytest.raises(RefusedError) as refusal:
        await lab.service.upgrade(request)
    assert get_rule_ids(refusal.value.findings) == {"way_back_exists"}
    lab.world.nodes[lab.cluster.nodes[0].name].keep_problem = ""
    task = await lab.service.upgrade(request)
    assert (task.plan.keeps, task.strategy, task.policy.downtime) == (OLD.id, Strategy.IN_PLACE, True)


async def test_downtime_option_is_rejected_for_node_replacement_and_partial_restart(lab: SimulationLab) -> None:
    name = lab.cluster.nodes[0].name
    for move in (
        ReplaceRequest(lab.cluster.id, name, policy=DOWNTIME),
        RestartRequest(lab.cluster.id, "node", name, DOWNTIME),
    ):
        with pytest.raises(UsageError, match="downtime"):
            await lab.service.start_move(move)


@pytest.mark.slow
def test_rolling_upgrade_options_cannot_be_combined_with_downtime_option(books: Command) -> None:
    for option in (["--canary"], ["--strategy", "drain"], ["--batch-size", "2"]):
        for start in (["upgrade", "books"], ["check", "http://127.0.0.1:9"]):
            code, _, err = books(*start, "--to", "3.4", "--downtime", *option)
            assert (code, f"omit {option[0]} or --downtime" in err) == (2, True), err


def test_check_prints_command_for_full_cluster_restart(books: Command) -> None:
    out = books("check", "books", "--downtime")[1]
    assert ("downtime_needed" in out, "full-cluster restart of 3 nodes" in out, "Nodes up" in out) == (
        True,
        True,
        False,
    )
    _, *args, _ = shlex.split(out.splitlines()[-1])
    task = books(*args, "--json")[1]
    assert (task["policy"]["downtime"], len(task["batches"])) == (True, 1)


def test_url_check_of_full_cluster_restart_blocks_without_recovery_option(shardlift: Command, wording) -> None:
    with serve_cluster(RestCluster([RestNode("data-0")])) as url:
        code, report, _ = shardlift("check", url, "--to", "3.4", "--downtime", "--no-snapshot", "--json")
    blocking = {finding["rule"] for finding in report["findings"] if finding["severity"] == BLOCK}
    assert (code, blocking, report["downtime"]) == (3, {"way_back_exists"}, True)
    facts = {fact["label"]: fact["answer"] for fact in report["summary"]["facts"]}
    assert facts["Rollback"] == wording
