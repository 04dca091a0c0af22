"""Upgrade checks for unregistered clusters. They need only a URL and read-only credentials, and store nothing."""

import asyncio
from dataclasses import dataclass, replace
from urllib.parse import urlsplit

from shardlift.access.permissions import Permission, needs_permission
from shardlift.admission.checks.check import as_full_cluster_restart, build_rule_input
from shardlift.admission.checks.observation import observe_cluster_for_check
from shardlift.admission.checks.path_check import check_hops, fetch_rebuild_input, find_hops
from shardlift.admission.checks.reports import CheckReport, UpgradePathReport
from shardlift.admission.checks.threads import run_in_thread_if_large
from shardlift.config.settings import Settings
from shardlift.execution.backend import ClusterBackend
from shardlift.hosts.this_machine import is_local_address
from shardlift.images.selection import select_release
from shardlift.model import (
    ALLOCATION_ENABLE,
    Access,
    Cluster,
    Forecast,
    Image,
    Observation,
    ObservedNode,
    Severity,
    parse_size_setting,
)
from shardlift.model.requests import Intent, UpgradeRequest, build_upgrade_intent
from shardlift.planning.allocation.limits import detect_zone_attribute
from shardlift.planning.estimates.initial_estimate import estimate_duration_range_s
from shardlift.planning.estimates.new_indices import warn_about_new_indices
from shardlift.planning.estimates.recovery_rate import RECOVERY_LIMIT
from shardlift.planning.full_restart_options import validate_full_restart_options
from shardlift.planning.paths.upgrade_path import choose_next_release
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.reindex.forecast import RebuildInput
from shardlift.planning.rules.fresh_snapshot import snapshot_possible
from shardlift.planning.rules.registry import require_known_rules
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.releases.references import add_known_releases
from shardlift.service.clusters.discovery import build_observed_cluster
from shardlift.service.tasks.upgrade_resolution import ResolvedUpgrade
from shardlift.timing.clock import SystemClock
lazy from shardlift.engine.clients import connect_to_cluster

_NODE_DOWN_REASONS = {"NODE_LEFT", "NODE_RESTARTING"}  # Reasons that the engine gives for an unassigned shard copy.


@dataclass(frozen=True, slots=True)
class UrlCheckReport:
    """The result of checking an unregistered cluster by its URL.

    `low_s`, `high_s`: the range of the estimated upgrade duration, or None if there is no plan.
    `denied_requests`: what could not be read because the account lacks a privilege.
    `is_local`: whether the URL points to this machine.
    `path`: the upgrade path, if the target needs several hops or the request has `via`.
    """

    cluster: Cluster
    observation: Observation
    image: Image
    check: CheckReport
    low_s: float | None
    high_s: float | None
    denied_requests: tuple[str, ...] = ()
    is_local: bool = False
    path: UpgradePathReport | None = None

    @property
    def adopt_with(self) -> str | None:
        """The `cluster adopt` option to suggest for these nodes: `compose`, `here` or None."""
        if self.observation.readiness is not None and self.observation.readiness.containers:
            return "compose"
        return "here" if self.is_local and all(is_local_address(node.address) for node in self.cluster.nodes) else None


@needs_permission(Permission.CHECK_BY_URL)
async def check_cluster_by_url(
    backend: ClusterBackend, settings: Settings, access: Access, request: UpgradeRequest
) -> UrlCheckReport:
    """Observe the cluster once, apply every rule, and plan the upgrade. The request has no `cluster_id`.

    Raises UsageError, NotFoundError or EngineError. Raises RefusedError if no upgrade path leads through `via`.
    """
    validate_full_restart_options(request.policy, request.strategy, request.batch_size)
    require_known_rules(request.ignore_rules)
    engine, name = await connect_to_cluster(access, timeout_s=settings.engine_timeout_s)
    async with engine:
        observation = await observe_cluster_for_check(engine, SystemClock(), readiness=True)
        upgrade = _resolve_upgrade(backend, name, observation, request)
        rebuilds = RebuildInput()
        if upgrade.needs_path:
            rebuilds = await fetch_rebuild_input(
                engine, observation, upgrade.target, system_indices=request.system_indices
            )
    cluster = upgrade.cluster
    intent = build_upgrade_intent(upgrade.cluster, request)
    check, _ = await _check_hop(observation, cluster, upgrade.target, intent)
    low_s, high_s = (None, None) if check.forecast is None else _estimate_duration_s(observation, check.forecast)
    if high_s is not None:
        check = replace(check, findings=check.findings + warn_about_new_indices(name, observation, high_s))
    if check.needs_downtime:
        check = replace(
            check,
            with_downtime=(await _check_hop(observation, cluster, upgrade.target, as_full_cluster_restart(intent)))[0],
        )
    path = None
    if upgrade.needs_path:
        first, rule_input = await _check_hop(observation, cluster, upgrade.require_upgrade_path()[0], intent)
        path = UpgradePathReport("", await check_hops(first, rule_input, upgrade.hops, None, rebuilds))
    is_local = await asyncio.to_thread(is_local_address, urlsplit(access.urls[0]).hostname or "")
    refused = tuple(sorted(engine.denied_requests))
    return UrlCheckReport(cluster, observation, upgrade.target, check, low_s, high_s, refused, is_local, path)


def _resolve_upgrade(
    backend: ClusterBackend, name: str, observation: Observation, request: UpgradeRequest
) -> ResolvedUpgrade:
    """Resolve the target image and the hops for an observed cluster.

    A bare version such as `3.4` refers to the engine that the cluster runs. It does not have to be in the catalog.
    """
    releases = add_known_releases(backend.list_images())
    running = {f"{node.engine}:{node.version}" for node in observation.nodes}
    engine, latest = choose_next_release({(node.engine, node.version) for node in observation.nodes}, releases)

    def find_image(ref: str) -> Image:
        named = backend.catalog.normalize_reference(ref, engine)
        return select_release(named, releases, running) or backend.get_image(named)

    def get_image_id(node: ObservedNode) -> str:  # Nodes that already run the target need no upgrade.
        return target.id if (node.engine, node.version) == (target.engine, target.version) else ""

    target, via = find_image(request.image or str(latest)), [find_image(ref) for ref in request.via]
    cluster = build_observed_cluster(
        name,
        observation.nodes,
        detect_zone_attribute(observation.settings, observation.nodes),
        observation.at,
        get_image_id,
    )
    return ResolvedUpgrade(request, cluster, target, find_hops(cluster, target, via, backend.list_images(), releases))


async def _check_hop(
    observation: Observation, cluster: Cluster, image: Image, intent: Intent
) -> tuple[CheckReport, RuleInput]:
    rule_input = await build_rule_input(observation, None, cluster, image, intent)
    plan, forecast, findings = await run_in_thread_if_large(observation, plan_and_forecast, rule_input)
    if {finding.rule for finding in findings if finding.severity is Severity.BLOCK} == {snapshot_possible.id}:
        waived = replace(rule_input, snapshot=False)  # the plan does not depend on the repository
        plan, _, _ = await run_in_thread_if_large(observation, plan_and_forecast, waived)
    return CheckReport.from_findings(rule_input, findings, plan, forecast), rule_input


def detect_ongoing_restart(observation: Observation) -> str | None:
    """Return evidence that someone is currently restarting nodes, or None if there is none.

    The evidence is a missing node while shard allocation is restricted or, on Elasticsearch, a node that is registered
    for shutdown.
    """
    if observation.shutdown_nodes:
        return f"registered for shutdown: {', '.join(sorted(observation.shutdown_nodes))}"
    enable = observation.settings.get_effective_value(ALLOCATION_ENABLE) or "all"
    waiting = sum(copy.unassigned_reason in _NODE_DOWN_REASONS for copy in observation.shards)
    if enable == "all" or not waiting:
        return None
    return f"{ALLOCATION_ENABLE} is {enable!r}; shard copies waiting for a missing node: {waiting}"


def _estimate_duration_s(observation: Observation, forecast: Forecast) -> tuple[float, float]:
    """Return low and high estimates of the upgrade duration, in seconds.

    The estimates cover restarting the nodes and copying shard data at the cluster's recovery rate limit.
    """
    limit = parse_size_setting(observation.settings.get_effective_value(RECOVERY_LIMIT) or "")
    return estimate_duration_range_s(
        max((node.batch for node in forecast.nodes), default=0), forecast.size_bytes, limit
    )
