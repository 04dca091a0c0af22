"""Requests about groups: clusters that upgrade one after the other, each perhaps after a snapshot.

A group is one upgrade path for each cluster. A single upgrade with a snapshot first is a group of one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace

from shardlift.access.audit import note
from shardlift.access.rights import Right, guarded, needs
from shardlift.errors import NotFoundError, RefusedError, ShardliftError
from shardlift.execution.backend import Backend
from shardlift.model import Cluster, Finding, PlannedHop, Severity, UpgradePath
from shardlift.model.requests import UpgradeRequest
from shardlift.service.tasks.upgrade_paths import UpgradePaths, permit_job, require_group
from shardlift.store.jobs import JobStore
from shardlift.store.store import Store
from shardlift.text.remedy import advise
from shardlift.work.checking.reports import CheckReport, HopReport

_AT_ONCE = 4


@dataclass(frozen=True, slots=True)
class Checked:
    """One cluster of a group that has not begun. `error`: why Shardlift could not check it; then it has no `hops`."""

    cluster: Cluster
    hops: tuple[HopReport, ...] = ()
    error: ShardliftError | None = None

    @property
    def blocking(self) -> tuple[Finding, ...]:
        """Return what blocks, also if the cluster was not checked because it does not answer."""
        found = self.error.findings if isinstance(self.error, RefusedError) else ()
        return found or tuple(one for hop in self.hops for one in hop.blocking)

    @property
    def ready(self) -> bool:
        return self.error is None and not self.blocking


@dataclass(frozen=True, slots=True)
class Member:
    """One cluster of a group that has begun."""

    cluster: Cluster
    path: UpgradePath


@guarded
@dataclass(frozen=True)
class Groups:
    """The groups of all projects. `_check_one`: checks an upgrade of one hop."""

    _store: Store
    _jobs: JobStore
    _backend: Backend
    _paths: UpgradePaths
    _check_one: Callable[..., Awaitable[CheckReport]]

    @needs(Right.CHECK)
    async def check_cluster(
        self, cluster: Cluster, request: UpgradeRequest, via: Sequence[str] = (), *, snapshot: bool = False
    ) -> tuple[HopReport, ...]:
        """Check each hop of an upgrade; most have one. `snapshot`: Shardlift must be able to take one first."""
        if via or self._needs_path(cluster, request):
            return (await self._paths.plan(cluster, request, via, snapshot=snapshot)).hops
        hop = PlannedHop(cluster.engine, cluster.version, self._backend.target(cluster, request.image))
        return (HopReport(hop, await self._check_one(request, snapshot=snapshot), 0),)

    def _needs_path(self, cluster: Cluster, request: UpgradeRequest) -> bool:
        try:
            return len(self._paths.way(cluster, request)) > 1
        except RefusedError:  # the check of a single hop says why
            return False

    @needs(Right.RUN_TASKS)
    async def check(
        self,
        requests: Sequence[UpgradeRequest],
        via: Sequence[str] = (),
        *,
        snapshot: bool = False,
        verify: bool = False,
        tell: Callable[[int], None] = lambda _number: None,
    ) -> tuple[Checked, ...]:
        """Check the clusters, a few at once. `tell` gets the number of those that are checked.

        Changes nothing, unless `verify` is set: then it first verifies the repositories that the upgrades rely on.
        """
        clusters = [await self._store.cluster(one.cluster_id) for one in requests]
        require_group(clusters)
        turns, ended = asyncio.Semaphore(_AT_ONCE), list[str]()

        async def checked(cluster: Cluster, request: UpgradeRequest) -> Checked:
            async with turns:
                try:
                    await self._paths.require_none(cluster)
                    if verify:
                        cluster = await self._paths.verify_backups(cluster, request, snapshot=snapshot)
                    unrehearsed = replace(request, rehearse=None)  # each hop has its rehearsal when it begins
                    found = Checked(cluster, await self.check_cluster(cluster, unrehearsed, via, snapshot=snapshot))
                except ShardliftError as error:
                    found = Checked(cluster, error=error)
            ended.append(cluster.id)
            tell(len(ended))
            return found

        return tuple(await asyncio.gather(*map(checked, clusters, requests)))

    @needs(Right.RUN_TASKS)
    async def begin(
        self,
        requests: Sequence[UpgradeRequest],
        via: Sequence[str] = (),
        *,
        snapshot: bool = False,
        reindex: bool = False,
    ) -> tuple[str, tuple[Finding, ...]]:
        """Check all clusters, then store their paths in this order. Return the id of the group, and its warnings.

        Stores nothing if one cluster cannot begin now, and raises its error, or RefusedError with all findings.
        """
        for request in requests:
            permit_job(request, reindex=reindex)
        found = await self.check(requests, via, snapshot=snapshot, verify=True)
        if stuck := [one for one in found if not one.ready]:
            note("route.begin", project_id=stuck[0].cluster.project_id, cluster_id=stuck[0].cluster.id)
            raise _refusal(stuck, alone=len(found) == 1)
        warnings = tuple(
            finding if len(found) == 1 else _of(one.cluster, finding)
            for one in found
            for hop in one.hops
            for finding in hop.check.findings
            if finding.severity is Severity.WARN
        )
        return await self._paths.queue(requests, via, snapshot=snapshot, reindex=reindex), warnings

    @needs(Right.SEE)
    async def members(self, group_id: str, project_id: str | None = None) -> tuple[Member, ...]:
        """Return the clusters in their order. Raises the same NotFoundError for a group of another project."""
        jobs = [one for one in await self._jobs.of_group(group_id) if project_id in {None, one.project_id}]
        if not jobs:
            raise NotFoundError("group not found", remedy=advise("`shardlift route show CLUSTER --json` shows its ID"))
        clusters = {one.id: one for one in (await self._store.clusters(jobs[0].project_id, 1, None))[1]}
        return tuple(Member(clusters[one.cluster_id], one.as_path()) for one in jobs if one.cluster_id in clusters)


def _refusal(stuck: Sequence[Checked], *, alone: bool) -> ShardliftError:
    """Return why nothing begins. Among several clusters, each message and each finding names its own."""
    for one in stuck:
        if one.error is not None and not one.blocking:
            if not alone:
                one.error.message = f"no upgrade was started, because of {one.cluster.name}: {one.error.message}"
            return one.error
    findings = tuple(found if alone else _of(one.cluster, found) for one in stuck for found in one.blocking)
    names = ", ".join(one.cluster.name for one in stuck)
    return RefusedError(
        f"cluster {names} cannot be upgraded now"
        if alone
        else f"no upgrade was started, because {names} cannot be upgraded now",
        findings,
        remedy="; ".join(dict.fromkeys(one.remedy for one in findings)),
    )


def _of(cluster: Cluster, found: Finding) -> Finding:
    return found if found.subject == cluster.name else replace(found, subject=f"{found.subject} of {cluster.name}")
