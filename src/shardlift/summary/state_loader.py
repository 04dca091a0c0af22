"""Loading of cluster states from the database and from the clusters themselves."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from shardlift.errors import ShardliftError
from shardlift.model import (
    Cluster,
    ClusterSettings,
    ClusterStatus,
    Image,
    Observation,
    Task,
    TaskKind,
    TaskStatus,
    UpgradePathStatus,
)
from shardlift.model.breakage import Breakage
from shardlift.model.downtime import find_downtime_end, is_in_downtime
from shardlift.model.job import Job, JobStatus
from shardlift.planning.paths.upgrade_path import find_reachable_releases
from shardlift.planning.restore_points import SnapshotInventory, UpgradeHistory, find_ways_back
from shardlift.planning.snapshots import SnapshotCoverage, summarize_snapshot_coverage
from shardlift.polling.monitor import FRESH_S, READ_WAIT_S, STALE_S, ClusterReading
from shardlift.service.service import Service
from shardlift.service.tasks.upgrade_types import filter_upgrade_targets
from shardlift.store.breakages import update_breakages
from shardlift.store.time_series import load_series
from shardlift.summary.cluster_state import ClusterState, get_last_membership_change
from shardlift.summary.phase import Phase
from shardlift.summary.policy_state import load_policy_state
from shardlift.summary.restore_state import load_restore_states
lazy from shardlift.execution.breakages import BreakageCheck

_MAX_RECOVERY_TASKS = 20
_PATIENT_TIMEOUT_S = 12.0  # a request waits 10 s for an election
SNAPSHOTS_TIMEOUT_S = 5.0  # a command without a server has no earlier result to fall back on


@dataclass(frozen=True, slots=True)
class ClusterDetails:
    """Cluster details that are slow to fetch, and are therefore cached for up to a minute.

    `copies` is the number of shard copies on each node.
    """

    copies: Mapping[str, int]
    settings: ClusterSettings
    snapshot_coverage: SnapshotCoverage
    rollback_coverage: SnapshotCoverage | None = None
    inventory: SnapshotInventory | None = None

    @classmethod
    def from_observation(cls, observation: Observation, cluster: Cluster) -> ClusterDetails:
        copies = {name: len(node_copies) for name, node_copies in observation.copies_by_node.items()}
        rollback = summarize_snapshot_coverage(observation, for_rollback=True)
        inventory = SnapshotInventory.from_observation(observation, cluster)
        return cls(copies, observation.settings, summarize_snapshot_coverage(observation), rollback, inventory)


async def load_project_states(service: Service, project_id: str | None) -> list[ClusterState]:
    """Load the states of all clusters in a project, without their tasks' time series."""
    return await load_cluster_states(service, (await service.list_clusters(project_id)).items)


async def load_cluster_states(
    service: Service, clusters: Sequence[Cluster], fresh_s: float = STALE_S / 2
) -> list[ClusterState]:
    """Load the states of several clusters in parallel, reusing readings newer than `fresh_s`.

    A cluster that has not responded yet has an unknown state.
    """
    tasks = await service.load_latest_tasks([cluster.id for cluster in clusters], brief=True)
    paths, rebuilds = await service.upgrade_paths.list_running(), await service.rebuilds.list_running()
    releases = _ReleaseCache(service)
    await asyncio.gather(
        *(_poll_cluster_if_stale(service, cluster, tasks.get(cluster.id), fresh_s) for cluster in clusters)
    )
    clusters = await asyncio.gather(*(_retest_breakages(service, cluster) for cluster in clusters))
    # Build the states only now, because with many clusters, even the first responses can arrive late.
    states = [
        _build_cluster_state(service, releases, cluster, tasks.get(cluster.id), tasks.get(cluster.id))
        for cluster in clusters
    ]
    states = [
        replace(state, path=paths.get(state.cluster.id), rebuild=rebuilds.get(state.cluster.id)) for state in states
    ]
    states = await asyncio.gather(*(add_policy_findings(service, state, for_list=True) for state in states))
    return [await _mark_if_unattended(service, state) for state in await _add_restores(service, states)]


async def _add_restores(service: Service, states: Sequence[ClusterState]) -> list[ClusterState]:
    restores = await load_restore_states(service, [(state.cluster, state.reading) for state in states])
    return [replace(state, restores=own) for state, own in zip(states, restores, strict=True)]


async def _retest_breakages(service: Service, cluster: Cluster) -> Cluster:
    """Return the cluster without the breakages that an operator has repaired, and delete their records."""
    if not cluster.breakages or cluster.running_task is not None:
        return cluster

    async def retest(_last: list[Breakage] | None) -> list[Breakage]:
        async with service.backend.open_engine(cluster) as engine:
            check = BreakageCheck(cluster, engine, service.backend.get_cluster_driver(cluster))
            if repaired := await check.list_repaired(cluster.breakages):
                await update_breakages(service.store.database, cluster.id, repaired=repaired)
        return repaired

    key = "breakages", cluster.id, hash(cluster.breakages)
    repaired = await service.monitor.fetch_cached(key, retest, STALE_S / 2, SNAPSHOTS_TIMEOUT_S) or ()
    return replace(cluster, breakages=tuple(breakage for breakage in cluster.breakages if breakage not in repaired))


async def _mark_if_unattended(service: Service, cluster_state: ClusterState) -> ClusterState:
    if not cluster_state.needs_runner or await service.runner_detector.has_runner(cluster_state.cluster):
        return cluster_state
    if cluster_state.is_in_downtime:  # the journal is out of date if the nodes have started since the process ended
        reading = await service.monitor.read(cluster_state.cluster, fresh_s=0)
        cluster_state = cluster_state if reading.health is None else replace(cluster_state, reading=reading)
    return replace(cluster_state, unattended=True)


async def load_cluster_state(
    service: Service,
    cluster: Cluster,
    task: Task | None = None,
    fresh_s: float = FRESH_S,
    *,
    wait_for_reading: bool = False,
) -> ClusterState:
    """Load a cluster's state for the given task, or by default for its latest one.

    `wait_for_reading`: if there is no reading yet, wait long enough to learn why the cluster is slow to respond.
    """
    newest = (await service.load_latest_tasks([cluster.id])).get(cluster.id)
    superseded = task is not None and newest is not None and task.id != newest.id
    paths = await service.upgrade_paths.list_for_cluster(cluster)
    if task is None:
        path = next((candidate for candidate in paths if candidate.status is UpgradePathStatus.RUNNING), None)
    else:
        path = next((candidate for candidate in paths if candidate.find_hop_number(task.id)), None)
    rebuild = await _find_recent_rebuild(service, cluster, newest) if task is None else None
    of_cluster = task is None
    task = task if superseded else newest
    await _poll_cluster_if_stale(service, cluster, newest, fresh_s, wait_for_reading=wait_for_reading)
    cluster = await _retest_breakages(service, cluster)
    state = replace(
        _build_cluster_state(service, _ReleaseCache(service), cluster, newest, task),
        path=path,
        superseded=superseded,
        rebuild=rebuild,
    )
    state = await _mark_if_unattended(service, await attach_recovery_task(service, state))
    if of_cluster or not state.is_idle:
        (state,) = await _add_restores(service, [state])
    if state.can_approve and (details := await fetch_cluster_details(service, state, SNAPSHOTS_TIMEOUT_S)):
        state = replace(state, snapshots=_get_approval_coverage(state, details))
    if path is not None and path.status is UpgradePathStatus.RUNNING:
        state = replace(state, later_clusters=await service.upgrade_paths.list_later_clusters(path))
    if state.phase is Phase.STOPPED and (target := state.target) is not None:
        same = find_target_image(service, cluster, target.reference) == target
        state = replace(state, reference=target.reference if same else "")
    if task is not None and task.status is not TaskStatus.RUNNING and task.fail_message and not superseded:
        state = replace(state, leftover_settings=await service.store.list_leftover_settings(task.id))
    if state.problem is not None:
        with suppress(ShardliftError):  # without the key, the summary reports that the cluster cannot be queried
            state = replace(state, units=service.adoption.get_systemd_units(cluster))
    return state if task is None else replace(state, series=await load_series(service.store.database, task.id))


async def _find_recent_rebuild(service: Service, cluster: Cluster, task: Task | None) -> Job | None:
    job = await service.rebuilds.find_latest(cluster)
    if job is None or job.status is JobStatus.RUNNING or task is None:
        return job
    return job if job.created_at >= task.created_at else None


async def attach_recovery_task(service: Service, cluster_state: ClusterState) -> ClusterState:
    """Return the cluster state with `undone_by` or `undone` filled in.

    For an upgrade, `undone_by` is its rollback or rejection. For a rollback or rejection, `undone` is the original
    upgrade.
    """
    task = cluster_state.task
    if task is None:
        return cluster_state
    if task.plan.undoes is not None:
        return replace(cluster_state, undone_upgrade=await service.load_task(task.plan.undoes))
    if task.status is TaskStatus.RUNNING or not (task.plan.keeps or task.rejected):
        return cluster_state
    kind = TaskKind.REJECTING if task.rejected else TaskKind.ROLLING_BACK
    tasks = (await service.list_tasks(task.cluster_id, kind=kind, limit=_MAX_RECOVERY_TASKS)).items
    return replace(
        cluster_state, undone_by=next((candidate for candidate in tasks if candidate.plan.undoes == task.id), None)
    )


async def _poll_cluster_if_stale(
    service: Service, cluster: Cluster, task: Task | None, fresh_s: float, *, wait_for_reading: bool = False
) -> None:
    """Query the cluster if its cached reading is stale.

    A reading is stale if it is more than `fresh_s` seconds old, or if the task has since stopped or started a node.
    """
    if cluster.status is ClusterStatus.AVAILABLE and not is_in_downtime(task):
        if task is not None:
            fresh_s = min(fresh_s, (service.clock.now() - get_last_membership_change(task)).total_seconds())
        reading = await service.monitor.read(cluster, fresh_s=fresh_s)
        if wait_for_reading and reading.health is None and reading.since is None:
            await service.monitor.read(cluster, fresh_s=fresh_s, timeout_s=_PATIENT_TIMEOUT_S)


def _build_cluster_state(
    service: Service, releases: _ReleaseCache, cluster: Cluster, newest: Task | None, task: Task | None
) -> ClusterState:
    reading = service.monitor.get_cached_reading(cluster.id)
    if newest is not None and _is_cached_status_stale(reading, newest):
        reading = ClusterReading(service.clock.now())
    cluster = service.node_versions.apply_observed_versions(cluster, reading.nodes) if reading.nodes else cluster
    target = None if task is None else releases.find_by_id(cluster, task.image_id)
    return ClusterState(
        cluster, reading, service.clock.now(), task, target, newer_image=releases.find_latest_target(cluster)
    )


def _is_cached_status_stale(reading: ClusterReading, task: Task) -> bool:
    """Return whether a reading is stale because it predates the end of a full-cluster restart."""
    if is_in_downtime(task):
        return True
    ended = task.ended_at if task.plan.downtime else None  # the task failed, or was loaded without its sub-steps
    return (downtime_end := find_downtime_end(task) or ended) is not None and reading.at < downtime_end


class _ReleaseCache:
    """Image catalog lookups, cached for one request."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._images = service.backend.list_images()
        self._by_id = {image.id: image for image in self._images}
        self._newer: dict[object, Image | None] = {}

    def find_by_id(self, cluster: Cluster, image_id: str) -> Image | None:
        return self._by_id.get(image_id) or find_target_image(self._service, cluster, image_id)

    def find_latest_target(self, cluster: Cluster) -> Image | None:
        """Return the latest release of the cluster's engine that a single upgrade can reach."""
        image_ids = frozenset(node.image_id for node in cluster.nodes)
        key = cluster.driver, cluster.engine, cluster.version, cluster.image_id, image_ids
        if key not in self._newer:
            targets = (
                *filter_upgrade_targets(cluster, "cross", self._service.backend.list_releases(cluster)),
                *filter_upgrade_targets(cluster, "same", self._images),
            )
            self._newer[key] = max(targets, key=lambda image: image.version, default=None)
        return self._newer[key]


def find_target_image(service: Service, cluster: Cluster, image_id: str) -> Image | None:
    with suppress(ShardliftError):
        return service.backend.get_target_image(cluster, image_id)
    return None


async def fetch_elected_master(service: Service, cluster_state: ClusterState) -> str | None:
    """Return the name of the elected master, or None if there is none or it is unknown."""

    async def query_master(_last: str | None) -> str | None:
        async with service.backend.open_engine(cluster_state.cluster) as engine:
            return await engine.fetch_elected_master()

    if cluster_state.reading.health is None:
        return None
    return await service.monitor.fetch_cached(("elected", cluster_state.cluster.id), query_master, 1)


def _get_approval_coverage(state: ClusterState, details: ClusterDetails) -> SnapshotCoverage | None:
    """Return the snapshots that can undo an approval. Without an old node, the observation cannot tell which do."""
    coverage, task = details.rollback_coverage, state.task
    if coverage and coverage.missing and task and task.plan.snapshot:  # an approval renews a snapshot that is too old
        history = UpgradeHistory([task], targets={task.image_id: state.target.version} if state.target else {})
        for point in find_ways_back(history, details.inventory).points:
            coverage = coverage.without_later_indices(point.newer)
    if coverage is None or coverage.old_version:
        return coverage
    return replace(coverage, is_past_return=all(node.version != state.cluster.version for node in state.reading.nodes))


async def fetch_cluster_details(
    service: Service, cluster_state: ClusterState, timeout_s: float = READ_WAIT_S, fresh_s: float = STALE_S / 2
) -> ClusterDetails | None:
    """Fetch a cluster's shard counts, settings and snapshots through a cache. None while it is unreachable."""

    async def query_details(_last: ClusterDetails | None) -> ClusterDetails:
        async with service.backend.open_engine(cluster_state.cluster) as engine:
            cluster = cluster_state.cluster
            observation = await engine.observe(
                backups=True,
                abandoned=cluster.abandoned,
                verifications=cluster.verifications,
                periods=cluster.upgrade_periods,
            )
            return ClusterDetails.from_observation(observation, cluster)

    if cluster_state.reading.health is None:
        return None
    members = frozenset(node.ephemeral_id for node in cluster_state.reading.nodes)
    master = await fetch_elected_master(service, cluster_state) if cluster_state.phase is Phase.APPROVAL else None
    key = "survey", cluster_state.cluster.id, hash((members, master, cluster_state.cluster.upgrade_periods))
    return await service.monitor.fetch_cached(key, query_details, fresh_s, timeout_s)


async def add_policy_findings(service: Service, state: ClusterState, *, for_list: bool = False) -> ClusterState:
    """Add whether the lifecycle and snapshot policies work. A slow repository cannot delay this."""
    if state.policies.facts or (for_list and not state.is_idle):
        return state
    for_task = not for_list and (state.can_approve or state.has_mixed_versions)
    policies = await load_policy_state(service, state.cluster, state.reading, for_list=for_list, for_task=for_task)
    return replace(state, policies=policies)


def list_reachable_releases(service: Service, cluster: Cluster) -> list[tuple[Image, int]]:
    """Return each possible upgrade target with its number of hops.

    The latest release of the cluster's own engine comes first.
    """
    images = service.backend.list_releases(cluster)
    paths = find_reachable_releases((cluster.engine, cluster.version), images)
    direct = {image.id for image in service.list_direct_targets(cluster)}
    releases: dict[str, tuple[Image, int]] = {}
    for image in images:  # the most recommended image of a release comes first
        hops = 1 if image.id in direct else len(paths.get((image.engine, image.version), ()))
        if image.id in direct or hops > 1:
            releases.setdefault(image.reference, (image, hops))
    return sorted(
        releases.values(), key=lambda entry: (entry[0].engine is cluster.engine, entry[0].version), reverse=True
    )
