"""The pre-task check: observe the cluster, evaluate the rules, and dry-run the plan and its first shard moves."""

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import replace

from shardlift.admission.checks.deprecation_logs import add_deprecation_logs
from shardlift.admission.checks.move_check import inspect_new_hosts, preview_node_moves
from shardlift.admission.checks.observation import add_missing_privileges, observe_cluster_for_check
from shardlift.admission.checks.reports import CheckReport, FileChange
from shardlift.admission.checks.threads import run_in_thread_if_large
from shardlift.engine.protocol import Engine
from shardlift.errors import BusyError, ConnectionProblem, EngineError, RefusedError
from shardlift.execution.backend import ClusterBackend
from shardlift.execution.claims import ClusterClaim
from shardlift.execution.index_files import add_missing_files
from shardlift.execution.preparation import add_discovery_configs, fetch_host_reports
from shardlift.execution.repository_storage import add_repository_storage
from shardlift.hosts.kinds import get_cluster_type
from shardlift.hosts.protocol import Hosts, Provisioner, RollbackDriver
from shardlift.messages.remedy import advise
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
from shardlift.model.lifecycle import PolicyStatus
from shardlift.model.requests import Intent, extract_options
from shardlift.model.rule_options import RuleOptions
from shardlift.planning.advice.blocked_copies import report_rejected_moves, report_unverified_moves
from shardlift.planning.advice.connection import CONNECTION_PHRASES, advise_connection
from shardlift.planning.lifecycle_work import find_managed_indices
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.rules.rollback_data import find_storage_problems
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.store.cluster_status import require_not_busy
from shardlift.store.jobs import JobStore
from shardlift.timing.clock import Clock

CLUSTER_FREE = "cluster_free"


async def require_idle_for_check(claim: ClusterClaim) -> None:
    """Raise BusyError, with a finding attached, if a task or a rebuild is running on the cluster.

    A check at that time would report the task's temporary settings as problems.
    """
    cluster = claim.cluster
    try:
        require_not_busy(cluster)
        await _require_no_rebuild(JobStore(claim.store.database), cluster)
        await claim.require_unclaimed()
    except BusyError as error:
        reason = "the cluster cannot be checked while Shardlift is working on it"
        error.findings = (
            Finding(CLUSTER_FREE, Severity.BLOCK, cluster.name, reason, error.message, error.remedy or ""),
        )
        raise


async def _require_no_rebuild(jobs: JobStore, cluster: Cluster) -> None:
    if any(job.rebuilds for job in await jobs.list_running(cluster.id)):
        raise BusyError(
            f"cluster {cluster.name} is busy: its indices are being rebuilt",
            field="cluster",
            value=cluster.id,
            remedy=advise(
                "follow it with `shardlift status {}`, or stop it with `shardlift task abort {}`",
                cluster.name,
                cluster.name,
            ),
        )


async def check_with_downtime_alternative(
    backend: ClusterBackend, clock: Clock, cluster: Cluster, image: Image, intent: Intent
) -> CheckReport:
    """Evaluate all rules, and also check a full-cluster restart if the cluster is too small for a rolling upgrade.

    Raises RefusedError if the cluster is unreachable.
    """
    report, _ = await check_cluster_and_hosts(backend, clock, cluster, image, intent)
    if intent.kind is not TaskKind.UPGRADING or not report.needs_downtime:
        return report
    restart, _ = await check_cluster_and_hosts(backend, clock, cluster, image, as_full_cluster_restart(intent))
    return replace(report, with_downtime=restart)


def as_full_cluster_restart(intent: Intent) -> Intent:
    """Return a copy of the upgrade intent that uses a full-cluster restart."""
    policy = replace(intent.policy, downtime=True, canary=False)
    return replace(intent, policy=policy, strategy=Strategy.IN_PLACE, batch_size=1, rehearse=False)


async def check_cluster_only(
    backend: ClusterBackend, clock: Clock, cluster: Cluster, image: Image, intent: Intent
) -> tuple[CheckReport, RuleInput]:
    """Evaluate the rules that need no host inspection, and return the report and the rule input.

    The destination hosts of moving nodes are still queried, because the plan includes their addresses.
    """
    rule_input, plan, forecast, findings = await _observe_and_plan(
        backend, clock, cluster, image, intent, reports={}, new_hosts=None, defers_hosts=True
    )
    blocked = any(finding.severity is Severity.BLOCK for finding in findings)
    return CheckReport(
        cluster.id, image.id, rule_input.strategy, findings, None if blocked else plan, forecast
    ), rule_input


async def check_cluster_and_hosts(
    backend: ClusterBackend,
    clock: Clock,
    cluster: Cluster,
    image: Image,
    intent: Intent,
    *,
    reports: Mapping[str, HostReport] | None = None,
    new_hosts: Mapping[str, NewHost] | None = None,
) -> tuple[CheckReport, RuleInput]:
    """Evaluate all rules, and return the report and the rule input.

    `reports`, `new_hosts`: results already collected from the hosts.
    """
    rule_input, plan, forecast, findings = await _observe_and_plan(
        backend, clock, cluster, image, intent, reports=reports, new_hosts=new_hosts
    )
    moves = await preview_node_moves(backend.get_cluster_driver(cluster), rule_input, intent, plan)
    findings += moves.findings
    if any(finding.severity is Severity.BLOCK for finding in findings):
        plan = None
    diffs = {
        name: host.diffs + (host.rehearsal.diffs if host.rehearsal else ()) for name, host in rule_input.hosts.items()
    }
    hosts = rule_input.new_hosts
    changes = tuple(
        FileChange((name,), diff, hosts[name].name) for name, new in moves.new_host_diffs.items() for diff in new
    )
    changes += _group_file_changes({**diffs, **moves.old_host_diffs})
    return replace(CheckReport.from_findings(rule_input, findings, plan, forecast), file_changes=changes), rule_input


async def _observe_and_plan(
    backend: ClusterBackend,
    clock: Clock,
    cluster: Cluster,
    image: Image,
    intent: Intent,
    *,
    reports: Mapping[str, HostReport] | None,
    new_hosts: Mapping[str, NewHost] | None,
    defers_hosts: bool = False,
) -> tuple[RuleInput, Plan | None, Forecast | None, tuple[Finding, ...]]:
    hosts = backend.get_cluster_driver(cluster)
    async with backend.open_engine(cluster) as engine:
        # In clusters that Shardlift did not create, only the engine can read password-protected certificates.
        readiness = intent.kind is TaskKind.UPGRADING or not isinstance(hosts, Provisioner)
        observation = await _observe_cluster(engine, cluster, backend.get_clock(cluster, clock), readiness=readiness)
        is_adopted = not get_cluster_type(cluster.driver).is_provisioned
        if intent.kind is TaskKind.UPGRADING and is_adopted and not intent.is_runbook:
            observation = await add_missing_privileges(engine, observation)
        intent = replace(
            intent, down_nodes=frozenset(node.name for node in cluster.nodes).difference(observation.members)
        )
        rule_input = replace(
            await build_rule_input(observation, hosts, cluster, image, intent),
            new_hosts=new_hosts or await inspect_new_hosts(hosts, cluster, observation, intent),
            hosts=await fetch_host_reports(hosts, cluster, image, intent) if reports is None else reports,
            defers_host_checks=defers_hosts and hosts.inspects and not intent.policy.is_operator_managed,
        )
        if not rule_input.defers_host_checks and not intent.policy.is_operator_managed:
            rule_input = await add_discovery_configs(hosts, rule_input)
            rule_input = await add_missing_files(hosts, rule_input, intent.policy)
        if not rule_input.defers_host_checks:
            examined = None if intent.policy.is_operator_managed else hosts
            rule_input = await add_repository_storage(engine, examined, rule_input)
        rule_input = await add_deprecation_logs(hosts, rule_input, image)
        rule_input = replace(
            rule_input, rollback_data_problems=await _find_rollback_data_problems(hosts, rule_input, intent)
        )
        plan, forecast, findings = await run_in_thread_if_large(observation, plan_and_forecast, rule_input)
        if plan is not None:
            plan = replace(plan, zones=intent.zones, policies=_get_policy_baseline(observation))
        if plan is not None and forecast is not None:
            findings += await _dry_run_first_relocations(engine, rule_input, forecast)
    return rule_input, plan, forecast, findings


def _get_policy_baseline(observation: Observation) -> PolicyStatus | None:
    return observation.policies.condense() if find_managed_indices(observation) else None


async def _find_rollback_data_problems(hosts: Hosts, rule_input: RuleInput, intent: Intent) -> Mapping[str, str] | None:
    """Map each node that cannot save rollback data to the reason, for `RuleInput.rollback_data_problems`.

    If the host inspection is deferred (`defers_host_checks`), only problems that the settings reveal are reported.
    """
    wanted = intent.policy.downtime and intent.kind is TaskKind.UPGRADING and not intent.policy.is_operator_managed
    if not (wanted and isinstance(hosts, RollbackDriver)) or intent.is_runbook:
        return None
    storage = find_storage_problems(rule_input.observation)
    if rule_input.defers_host_checks:
        return storage
    replaced = {name: "; ".join(host.cannot_restore) for name, host in rule_input.hosts.items() if host.cannot_restore}
    return {**replaced, **await hosts.check_rollback_support(rule_input.cluster.nodes), **storage}


def _group_file_changes(diffs: Mapping[str, tuple[str, ...]]) -> tuple[FileChange, ...]:
    nodes = defaultdict[str, list[str]](list)
    for name, node_diffs in diffs.items():
        for diff in node_diffs:
            nodes[diff].append(name)
    return tuple(FileChange(tuple(names), diff) for diff, names in nodes.items())


async def _observe_cluster(engine: Engine, cluster: Cluster, clock: Clock, *, readiness: bool) -> Observation:
    try:
        return await observe_cluster_for_check(
            engine,
            clock,
            readiness=readiness,
            abandoned=cluster.abandoned,
            verifications=cluster.verifications,
            periods=cluster.upgrade_periods,
        )
    except EngineError as error:
        problem = error.connection_problem or ConnectionProblem.NO_RESPONSE
        remedy = advise_connection(cluster, problem)
        refusal = RefusedError(
            f"cluster {cluster.name} {CONNECTION_PHRASES[problem]}: {error.message}",
            remedy=(error.remedy or remedy) if problem is ConnectionProblem.NO_RESPONSE else remedy,
        )
        refusal.connection_problem = error.connection_problem
        raise refusal from error


async def build_rule_input(
    observation: Observation, hosts: Hosts | None, cluster: Cluster, image: Image, intent: Intent
) -> RuleInput:
    """Build the input for the rules. `hosts` is None for a cluster that is only known by its URL."""
    return RuleInput(
        **extract_options(intent, RuleOptions),
        observation=observation,
        cluster=cluster,
        image=image,
        strategy=intent.strategy,
        image_plugins=None if hosts is None else await hosts.list_image_plugins(image),
        java_problem=None if hosts is None else await hosts.find_java_problem(image),
        canary=intent.policy.canary,
        kind=intent.kind,
        selected_nodes=intent.selected_nodes,
        to_zones=intent.to_zones,
        discards_data=intent.discards_data,
        spreads_over_zones=intent.zones is not None and intent.zones.is_multi_zone,
        has_operator_installation=intent.policy.is_operator_managed or not isinstance(hosts, Provisioner),
        reboots=intent.policy.reboot,
        downtime=intent.policy.downtime,
        rebuilds_first=intent.rebuilds_first,
        node_downtime_s=intent.node_downtime_s,
        failed_comparisons=intent.failed_comparisons,
    )


async def _dry_run_first_relocations(engine: Engine, rule_input: RuleInput, forecast: Forecast) -> tuple[Finding, ...]:
    """Dry-run the planned relocations off the first drained node, and return findings for any the engine refuses.

    The engine cannot evaluate the moves off later nodes, because they start from a state that does not exist yet.
    """
    # The engine refuses to move a copy that is already relocating, which the dry run counts on its target.
    relocating = {copy.group for copy in rule_input.observation.shards if copy.relocating_to}
    delayed = rule_input.observation.delayed_indices
    moves = tuple(move for move in forecast.first_moves if move.group not in relocating and move.index not in delayed)
    if not moves:
        return ()
    try:
        return report_rejected_moves(rule_input, await engine.validate_moves(moves))
    except EngineError as error:
        return (report_unverified_moves(rule_input, error.message),)
