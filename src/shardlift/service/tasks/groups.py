"""Upgrade groups: clusters that are upgraded in sequence. A group has one upgrade path per cluster."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.admission.checks.reports import HopReport
from shardlift.errors import NotFoundError, RefusedError, ShardliftError
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Finding, Severity, UpgradePath
from shardlift.store.jobs import JobStore
from shardlift.store.store import Store


@dataclass(frozen=True, slots=True)
class GroupMemberCheck:
    """The check result for one cluster of a planned group.

    If the check could not run, `error` is set instead of `hops`.
    """

    cluster: Cluster
    hops: tuple[HopReport, ...] = ()
    error: ShardliftError | None = None

    @property
    def blocking(self) -> tuple[Finding, ...]:
        """The findings that block the upgrade, including those for a cluster that was unreachable."""
        findings = self.error.findings if isinstance(self.error, RefusedError) else ()
        return findings or tuple(finding for hop in self.hops for finding in hop.blocking)

    @property
    def is_ready(self) -> bool:
        return self.error is None and not self.blocking


@dataclass(frozen=True, slots=True)
class GroupMember:
    """A cluster in a started upgrade group, with its upgrade path."""

    cluster: Cluster
    path: UpgradePath


@deny_by_default
@dataclass(frozen=True)
class Groups:
    """Read access to the upgrade groups that have started."""

    _store: Store
    _jobs: JobStore

    @needs_permission(Permission.SEE)
    async def list_members(self, group_id: str, project_id: str | None = None) -> tuple[GroupMember, ...]:
        """Return the group's clusters in upgrade order. Raises NotFoundError if it is unknown or in another project."""
        jobs = [job for job in await self._jobs.list_for_group(group_id) if project_id in {None, job.project_id}]
        if not jobs:
            raise NotFoundError("group not found", remedy=advise("`shardlift route show CLUSTER --json` shows its ID"))
        clusters = {
            cluster.id: cluster for cluster in (await self._store.list_clusters(jobs[0].project_id, 1, None))[1]
        }
        return tuple(GroupMember(clusters[job.cluster_id], job.as_path()) for job in jobs if job.cluster_id in clusters)


def list_warnings(checks: Sequence[GroupMemberCheck]) -> tuple[Finding, ...]:
    """Return the warnings of all hops. If there are several clusters, each warning includes its cluster name."""
    return tuple(
        finding if len(checks) == 1 else _add_cluster_name(check.cluster, finding)
        for check in checks
        for hop in check.hops
        for finding in hop.check.findings
        if finding.severity is Severity.WARN
    )


def make_group_error(blocked: Sequence[GroupMemberCheck], *, single_cluster: bool) -> ShardliftError:
    """Build the error that explains why an upgrade group cannot start.

    `single_cluster` is true if the group has only one cluster. Otherwise, each message includes its cluster's name.
    """
    for member in blocked:
        if member.error is not None and not member.blocking:
            if not single_cluster:
                member.error.message = (
                    f"no upgrade was started, because of {member.cluster.name}: {member.error.message}"
                )
            return member.error
    findings = tuple(
        finding if single_cluster else _add_cluster_name(check.cluster, finding)
        for check in blocked
        for finding in check.blocking
    )
    names = ", ".join(check.cluster.name for check in blocked)
    return RefusedError(
        f"cluster {names} cannot be upgraded now"
        if single_cluster
        else f"no upgrade was started, because {names} cannot be upgraded now",
        findings,
        remedy="; ".join(dict.fromkeys(finding.remedy for finding in findings)),
    )


def _add_cluster_name(cluster: Cluster, finding: Finding) -> Finding:
    return (
        finding if finding.subject == cluster.name else replace(finding, subject=f"{finding.subject} of {cluster.name}")
    )
