"""Loading of cluster states from the database and from the clusters themselves."""

from __future__ import annotations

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
from shardlift.model.downtime import back_at, in_downtime
from shardlift.planning.paths.upgrade_path import find_upgrade_path
from shardlift.planning.snapshots import LastSnapshots, last_snapshots
from shardlift.service.service import Service
from shardlift.service.tasks.upgrade_types import targets
from shardlift.store.time_series import series_of
from shardlift.summary.phase import Phase
from shardlift.summary.standing import Standing, last_turn
from shardlift.watching.monitor import FRESH_S, OLD_S, PATIENCE_S, Reading

_WAYS_BACK_MAX = 20
_SNAPSHOTS_PATIENCE_S = 8.0  # a command without a server has no earlier result to fall back on


@dataclass(frozen=True, slots=True)
class Survey:
    """Cluster details that are slow to fetch, and so can be up to a minute old. `copies` is counted per node."""

    copies: Mapping[str, int]
    settings: ClusterSettings
    saved: LastSnapshots

    @classmethod
    def of(cls, seen: Observation) -> Survey:
        copies = {name: len(held) for name, held in seen.by_node.items()}
        return cls(copies, seen.settings, last_snapshots(seen))


async def of_all(service: Service, project_id: str | None) -> list[Standing]:
    """Load the states of all clusters in a project, without their tasks' time series."""
    return await of_clusters(service, (await service.clusters(project_id)).items)


async def of_clusters(service: Service, clusters: Sequence[Cluster], fresh_s: float = OLD_S / 2) -> list[Standing]:
    """Load the states of several clusters in parallel, reusing readings newer than `fresh_s`.

    A cluster that has not responded yet has an unknown state.
    """
    tasks = await service.newest_tasks([one.id for one in clusters], brief=True)
    paths, releases = await service.upgrade_paths.running(), _Releases(service)
    await asyncio.gather(*(_ask(service, one, tasks.get(one.id), fresh_s) for one in clusters))
    # Build the states only now, because with many clusters, even the first responses can arrive late.
    found = [_standing(service, releases, one, tasks.get(one.id), tasks.get(one.id)) for one in clusters]
    found = [replace(one, path=paths[one.cluster.id]) if one.cluster.id in paths else one for one in found]
    return [await _with_attendance(service, one) for one in found]


async def _with_attendance(service: Service, standing: Standing) -> Standing:
    if not standing.needs_runner or await service.attendance.is_attended(standing.cluster):
        return standing
    if standing.in_downtime:  # the journal is out of date if the nodes have started since the process ended
        seen = await service.monitor.read(standing.cluster, fresh_s=0)
        standing = standing if seen.health is None else replace(standing, seen=seen)
    return replace(standing, unattended=True)


async def of_cluster(
    service: Service, cluster: Cluster, task: Task | None = None, fresh_s: float = FRESH_S
) -> Standing:
    """Load a cluster's state for the given task, or by default for its latest one."""
    newest = (await service.newest_tasks([cluster.id])).get(cluster.id)
    superseded = task is not None and newest is not None and task.id != newest.id
    paths = await service.upgrade_paths.of_cluster(cluster)
    if task is None:
        path = next((one for one in paths if one.status is UpgradePathStatus.RUNNING), None)
    else:
        path = next((one for one in paths if one.number_of(task.id)), None)
    task = task if superseded else newest
    await _ask(service, cluster, newest, fresh_s)
    found = replace(_standing(service, _Releases(service), cluster, newest, task), path=path, superseded=superseded)
    found = await _with_attendance(service, await with_way_back(service, found))
    if found.phase is Phase.APPROVAL and (surveyed := await survey(service, found, _SNAPSHOTS_PATIENCE_S)):
        found = replace(found, snapshots=surveyed.saved)
    if found.phase is Phase.STOPPED and (target := found.target) is not None:
        same = image_of(service, cluster, target.reference) == target
        found = replace(found, reference=target.reference if same else "")
    if found.trouble is not None:
        with suppress(ShardliftError):  # without the key, the summary reports that the cluster cannot be queried
            found = replace(found, units=service.adoption.units(cluster))
    return found if task is None else replace(found, series=await series_of(service.store.database, task.id))


async def with_way_back(service: Service, standing: Standing) -> Standing:
    """Add the task that undoes the state's upgrade, or the upgrade that the state's task undoes."""
    task = standing.task
    if task is None:
        return standing
    if task.plan.undoes is not None:
        return replace(standing, undone=await service.task(task.plan.undoes))
    if task.status is TaskStatus.RUNNING or not (task.plan.keeps or task.rejected):
        return standing
    kind = TaskKind.REJECTING if task.rejected else TaskKind.ROLLING_BACK
    found = (await service.tasks(task.cluster_id, kind=kind, limit=_WAYS_BACK_MAX)).items
    return replace(standing, undone_by=next((one for one in found if one.plan.undoes == task.id), None))


async def _ask(service: Service, cluster: Cluster, task: Task | None, fresh_s: float) -> None:
    """Query the cluster if its reading is older than `fresh_s` or predates the task's last node stop or start."""
    if cluster.status is ClusterStatus.AVAILABLE and not in_downtime(task):
        if task is not None:
            fresh_s = min(fresh_s, (service.clock.now() - last_turn(task)).total_seconds())
        await service.monitor.read(cluster, fresh_s=fresh_s)


def _standing(
    service: Service, releases: _Releases, cluster: Cluster, newest: Task | None, task: Task | None
) -> Standing:
    seen = service.monitor.latest(cluster.id)
    if newest is not None and _is_past(seen, newest):
        seen = Reading(service.clock.now())
    cluster = service.adoption.as_it_runs(cluster, seen.nodes) if seen.nodes else cluster
    target = None if task is None else releases.named(cluster, task.image_id)
    return Standing(cluster, seen, service.clock.now(), task, target, newer=releases.newer(cluster))


def _is_past(seen: Reading, task: Task) -> bool:
    """Return whether a reading is stale because it predates the end of a full-cluster restart."""
    if in_downtime(task):
        return True
    ended = task.ended_at if task.plan.downtime else None  # the task failed, or was loaded without its sub-steps
    return (back := back_at(task) or ended) is not None and seen.at < back


class _Releases:
    """Image catalog lookups, cached for one request."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._images = service.backend.images()
        self._by_id = {image.id: image for image in self._images}
        self._newer: dict[object, Image | None] = {}

    def named(self, cluster: Cluster, image_id: str) -> Image | None:
        return self._by_id.get(image_id) or image_of(self._service, cluster, image_id)

    def newer(self, cluster: Cluster) -> Image | None:
        """Return the latest release of the cluster's engine that a single upgrade can reach."""
        key = cluster.engine, cluster.version, cluster.image_id, frozenset(node.image_id for node in cluster.nodes)
        if key not in self._newer:
            found = (*targets(cluster, "cross", self._images), *targets(cluster, "same", self._images))
            self._newer[key] = max(found, key=lambda image: image.version, default=None)
        return self._newer[key]


def image_of(service: Service, cluster: Cluster, image_id: str) -> Image | None:
    with suppress(ShardliftError):
        return service.backend.target(cluster, image_id)
    return None


async def elected(service: Service, standing: Standing) -> str | None:
    """Return the name of the elected master, or None if there is none or it is unknown."""

    async def ask(_last: str | None) -> str | None:
        async with service.backend.engine(standing.cluster) as engine:
            return await engine.elected()

    if standing.seen.health is None:
        return None
    return await service.monitor.kept(("elected", standing.cluster.id), ask, 1)


async def survey(service: Service, standing: Standing, patience_s: float = PATIENCE_S) -> Survey | None:
    """Fetch a cluster's shard counts, settings and snapshots through a cache. None while it is unreachable."""

    async def ask(_last: Survey | None) -> Survey:
        async with service.backend.engine(standing.cluster) as engine:
            cluster = standing.cluster
            seen = await engine.observe(backups=True, abandoned=cluster.abandoned, verifications=cluster.verifications)
            return Survey.of(seen)

    if standing.seen.health is None:
        return None
    members = frozenset(node.ephemeral_id for node in standing.seen.nodes)
    return await service.monitor.kept(("survey", standing.cluster.id, hash(members)), ask, OLD_S / 2, patience_s)


def releases_for(service: Service, cluster: Cluster) -> list[tuple[Image, int]]:
    """Return each possible upgrade target with its number of hops, the cluster's own engine and newest first."""
    images, start = service.backend.images(), (cluster.engine, cluster.version)
    near = {image.id for image in service.possible_targets(cluster)}
    found: dict[str, tuple[Image, int]] = {}
    for image in images:  # the most recommended image of a release comes first
        hops = 1 if image.id in near else len(find_upgrade_path(start, image, images))
        if image.id in near or hops > 1:
            found.setdefault(image.reference, (image, hops))
    return sorted(found.values(), key=lambda one: (one[0].engine is cluster.engine, one[0].version), reverse=True)
