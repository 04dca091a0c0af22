"""Groups: clusters that upgrade one after the other, each perhaps after a snapshot.

A group is one upgrade path for each cluster. A single upgrade with a snapshot first is a group of one.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from shardlift.access.rights import Right, guarded, needs
from shardlift.errors import NotFoundError, RefusedError, ShardliftError
from shardlift.model import Cluster, Finding, Severity, UpgradePath
from shardlift.store.jobs import JobStore
from shardlift.store.store import Store
from shardlift.text.remedy import advise
from shardlift.work.checking.reports import HopReport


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
    """The groups that have started."""

    _store: Store
    _jobs: JobStore

    @needs(Right.SEE)
    async def members(self, group_id: str, project_id: str | None = None) -> tuple[Member, ...]:
        """Return the clusters in their order. Raises the same NotFoundError for a group of another project."""
        jobs = [one for one in await self._jobs.of_group(group_id) if project_id in {None, one.project_id}]
        if not jobs:
            raise NotFoundError("group not found", remedy=advise("`shardlift route show CLUSTER --json` shows its ID"))
        clusters = {one.id: one for one in (await self._store.clusters(jobs[0].project_id, 1, None))[1]}
        return tuple(Member(clusters[one.cluster_id], one.as_path()) for one in jobs if one.cluster_id in clusters)


def list_warnings(found: Sequence[Checked]) -> tuple[Finding, ...]:
    """Return the warnings of all hops. Among several clusters, each names its own."""
    return tuple(
        finding if len(found) == 1 else _of(one.cluster, finding)
        for one in found
        for hop in one.hops
        for finding in hop.check.findings
        if finding.severity is Severity.WARN
    )


def make_refusal(stuck: Sequence[Checked], *, alone: bool) -> ShardliftError:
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
