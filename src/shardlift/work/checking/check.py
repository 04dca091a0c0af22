"""The check before a task: an observation, the rules, the dry run, and the engine's answer to the first moves."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import replace

from shardlift.engine.protocol import Engine
from shardlift.errors import BusyError, EngineError, RefusedError
from shardlift.execution.backend import Backend
from shardlift.execution.preparation import host_reports
from shardlift.hosts.kinds import kind_of
from shardlift.hosts.protocol import Hosts, Keeper, Provisioner
from shardlift.model import (
    Cluster,
    Finding,
    Forecast,
    HostReport,
    Image,
    NewHost,
    Observation,
    Plan,
    Severity,
    Strategy,
    TaskKind,
)
from shardlift.model.requests import Intent, RuleOptions, extract_options
from shardlift.planning.advice.blocked_copies import not_asked_finding, refused_findings
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.rules.kept_files import find_storage_problems
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.store.store import require_free
from shardlift.system.clock import Clock
from shardlift.work.checking.move_check import foreseen, surveyed
from shardlift.work.checking.observation import observe, with_privileges
from shardlift.work.checking.reports import CheckReport, FileChange
from shardlift.work.checking.threads import in_thread_if_large

CLUSTER_FREE = "cluster_free"


def require_checkable(cluster: Cluster) -> None:
    """Raise BusyError with a finding during a task, because the rules would blame others for its settings."""
    try:
        require_free(cluster)
    except BusyError as error:
        reason = "the cluster cannot be checked while Shardlift is working on it"
        error.findings = (
            Finding(CLUSTER_FREE, Severity.BLOCK, cluster.name, reason, error.message, error.remedy or ""),
        )
        raise


async def check_intent(backend: Backend, clock: Clock, cluster: Cluster, image: Image, intent: Intent) -> CheckReport:
    """Check what a request intends. Changes nothing. Raises RefusedError if the cluster does not answer."""
    report, _ = await check_rules(backend, clock, cluster, image, intent)
    if intent.kind is not TaskKind.UPGRADING or not report.needs_downtime:
        return report
    restart, _ = await check_rules(backend, clock, cluster, image, add_downtime(intent))
    return replace(report, with_downtime=restart)


def add_downtime(intent: Intent) -> Intent:
    """Return the same upgrade as a full-cluster restart."""
    policy = replace(intent.policy, downtime=True, canary=False)
    return replace(intent, policy=policy, strategy=Strategy.IN_PLACE, batch_size=1, rehearse=False)


async def check_before_hosts(
    backend: Backend, clock: Clock, cluster: Cluster, image: Image, intent: Intent
) -> tuple[CheckReport, RuleInput]:
    """Return what `check_rules` returns, as far as the cluster itself decides it.

    It only asks the hosts to which nodes move, because the plan has their addresses.
    """
    rule_input, plan, forecast, findings = await _planned(
        backend, clock, cluster, image, intent, reports={}, new_hosts=None
    )
    blocked = any(finding.severity is Severity.BLOCK for finding in findings)
    return CheckReport(
        cluster.id, image.id, rule_input.strategy, findings, None if blocked else plan, forecast
    ), rule_input


async def check_rules(
    backend: Backend,
    clock: Clock,
    cluster: Cluster,
    image: Image,
    intent: Intent,
    *,
    reports: Mapping[str, HostReport] | None = None,
    new_hosts: Mapping[str, NewHost] | None = None,
) -> tuple[CheckReport, RuleInput]:
    """Return what `check_intent` returns, and the rule input. `reports`, `new_hosts`: what hosts have said already."""
    rule_input, plan, forecast, findings = await _planned(
        backend, clock, cluster, image, intent, reports=reports, new_hosts=new_hosts
    )
    moves = await foreseen(backend.hosts(cluster), rule_input, intent, plan)
    findings += moves.findings
    if any(finding.severity is Severity.BLOCK for finding in findings):
        plan = None
    diffs = {
        name: host.diffs + (host.rehearsal.diffs if host.rehearsal else ()) for name, host in rule_input.hosts.items()
    }
    hosts = rule_input.new_hosts
    changes = tuple(FileChange((name,), diff, hosts[name].name) for name, new in moves.arriving.items() for diff in new)
    changes += _file_changes({**diffs, **moves.staying})
    return replace(CheckReport.of(rule_input, findings, plan, forecast), file_changes=changes), rule_input


async def _planned(
    backend: Backend,
    clock: Clock,
    cluster: Cluster,
    image: Image,
    intent: Intent,
    *,
    reports: Mapping[str, HostReport] | None,
    new_hosts: Mapping[str, NewHost] | None,
) -> tuple[RuleInput, Plan | None, Forecast | None, tuple[Finding, ...]]:
    hosts = backend.hosts(cluster)
    async with backend.engine(cluster) as engine:
        # Of other clusters, only the engine can read certificates with a password.
        readiness = intent.kind is TaskKind.UPGRADING or not isinstance(hosts, Provisioner)
        seen = await _seen(engine, cluster, backend.clock(cluster, clock), readiness=readiness)
        if intent.kind is TaskKind.UPGRADING and not kind_of(cluster.driver).created:
            seen = await with_privileges(engine, seen)
        rule_input = replace(
            await build_rule_input(seen, hosts, cluster, image, intent),
            new_hosts=new_hosts or await surveyed(hosts, cluster, seen, intent),
            hosts=await host_reports(hosts, cluster, image, intent) if reports is None else reports,
            hosts_later=reports == {} and hosts.inspects and not intent.policy.operated,
        )
        rule_input = replace(rule_input, keep_problems=await _keep_problems(hosts, rule_input, intent))
        plan, forecast, findings = await in_thread_if_large(seen, plan_and_forecast, rule_input)
        if plan is not None:
            plan = replace(plan, zones=intent.zones)
        if plan is not None and forecast is not None:
            findings += await _refused_moves(engine, rule_input, forecast)
    return rule_input, plan, forecast, findings


async def _keep_problems(hosts: Hosts, rule_input: RuleInput, intent: Intent) -> Mapping[str, str] | None:
    """Return `RuleInput.keep_problems`. If Shardlift queries the hosts later, only the settings count so far."""
    wanted = intent.policy.downtime and intent.kind is TaskKind.UPGRADING and not intent.policy.operated
    if not (wanted and isinstance(hosts, Keeper)):
        return None
    storage = find_storage_problems(rule_input.seen)
    if rule_input.hosts_later:
        return storage
    replaced = {name: "; ".join(host.cannot_restore) for name, host in rule_input.hosts.items() if host.cannot_restore}
    return {**replaced, **await hosts.keep_problems(rule_input.cluster.nodes), **storage}


def _file_changes(diffs: Mapping[str, tuple[str, ...]]) -> tuple[FileChange, ...]:
    nodes = defaultdict[str, list[str]](list)
    for name, of_node in diffs.items():
        for diff in of_node:
            nodes[diff].append(name)
    return tuple(FileChange(tuple(names), diff) for diff, names in nodes.items())


async def _seen(engine: Engine, cluster: Cluster, clock: Clock, *, readiness: bool) -> Observation:
    try:
        return await observe(
            engine, clock, readiness=readiness, abandoned=cluster.abandoned, verifications=cluster.verifications
        )
    except EngineError as error:
        raise RefusedError(
            f"cluster {cluster.name} is not responding: {error.message}", remedy="start its nodes, then try again"
        ) from error


async def build_rule_input(
    seen: Observation, hosts: Hosts | None, cluster: Cluster, image: Image, intent: Intent
) -> RuleInput:
    """Return what the rules read. `hosts` is None for a cluster that is only known by its URL."""
    options = extract_options(intent, RuleOptions)
    return RuleInput(
        **options | {"backup_check": intent.backup_check and not intent.snapshot_first},
        seen=seen,
        cluster=cluster,
        image=image,
        strategy=intent.strategy,
        image_plugins=None if hosts is None else await hosts.image_plugins(image),
        java_problem=None if hosts is None else await hosts.java_problem(image),
        canary=intent.policy.canary,
        kind=intent.kind,
        chosen=intent.chosen,
        to_zones=intent.to_zones,
        unsaved=intent.unsaved,
        spreads=intent.zones is not None and intent.zones.spreads,
        operated=intent.policy.operated or not isinstance(hosts, Provisioner),
        reboots=intent.policy.reboot,
        downtime=intent.policy.downtime,
        snapshot_first=intent.snapshot_first,
        node_s=intent.node_s,
    )


async def _refused_moves(engine: Engine, rule_input: RuleInput, forecast: Forecast) -> tuple[Finding, ...]:
    """Ask the engine, in a dry run of its own, whether it accepts the planned moves off the first drained node.

    The engine cannot judge the moves off later nodes, because they start from a state that does not exist yet.
    """
    if not forecast.first_moves:
        return ()
    try:
        return refused_findings(rule_input, await engine.try_moves(forecast.first_moves))
    except EngineError as error:
        return (not_asked_finding(rule_input, error.message),)
