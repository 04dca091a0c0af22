"""Detection of whether a cluster still needs an upgrade to a target version.

Unattended jobs rely on the result, so an unknown state is never reported as REACHED.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum, auto

from shardlift.errors import EngineError, ShardliftError, UnresponsiveMemberError
from shardlift.execution.backend import ClusterBackend
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.formatting import format_names
from shardlift.messages.remedy import Remedy, advise
from shardlift.model import Cluster, Image, ObservedNode, TaskKind, TaskStatus
from shardlift.model.containers import advise_adoption
from shardlift.model.job import Job, JobKind, JobStatus
from shardlift.store.jobs import JobStore
from shardlift.store.store import Store
from shardlift.store.upgrade_history import UpgradeRecord, list_upgrades


class TargetStatus(StrEnum):
    """The status of a cluster relative to an upgrade target.

    NEEDED: the upgrade should be started, although its checks can still refuse it.
    REFUSED: an operator must decide.
    """

    NEEDED = auto()
    REACHED = auto()
    RUNNING = auto()
    REFUSED = auto()


@dataclass(frozen=True, slots=True)
class TargetState:
    """The state of a cluster relative to an upgrade target.

    `task_id` and `route_id` identify the upgrade that is running or has ended early.
    """

    cluster: Cluster
    target: Image
    state: TargetStatus = TargetStatus.NEEDED
    task_id: str | None = None
    route_id: str | None = None
    reason: str = ""
    remedy: Remedy = field(default_factory=lambda: Remedy(""))


async def read_target_state(store: Store, backend: ClusterBackend, cluster: Cluster, target: Image) -> TargetState:
    """Determine whether the cluster needs the upgrade, from its history and the versions that its nodes report."""
    jobs = await JobStore(store.database).list_for_cluster(cluster.id, JobKind.UPGRADE)
    upgrades = await list_upgrades(store.database, cluster.id)
    evaluator = _TargetEvaluator(backend, TargetState(cluster, target))
    if job := next(filter(_is_unfinished, jobs), None):
        return evaluator.evaluate_running_upgrade_path(job, upgrades)
    if upgrades and upgrades[0].is_unfinished:
        return await evaluator.evaluate_unfinished_upgrade(upgrades[0])
    return await evaluator.evaluate_node_versions() or evaluator.evaluate_history(jobs, upgrades)


def _is_unfinished(job: Job) -> bool:
    """Return whether an upgrade path still has hops to complete.

    The job's status alone is not enough: after the last task succeeds, it stays RUNNING until a runner updates it.
    """
    hop = job.last_hop
    has_arrived = len(job.task_ids) == len(job.images) and hop is not None and hop.status is TaskStatus.SUCCESS
    return job.status is JobStatus.RUNNING and not job.aborting and not has_arrived


def _describe_unsuccessful_outcome(upgrade: UpgradeRecord) -> str:
    """Describe how an upgrade ended early, with a phrase such as "was aborted".

    Returns an empty string if the upgrade succeeded or is running normally.
    """
    if upgrade.rejected:
        return "was rejected"
    if upgrade.recovery is TaskKind.ROLLING_BACK:
        return "was rolled back"
    if upgrade.aborting and upgrade.status is not TaskStatus.SUCCESS:
        return "was aborted"
    return "" if upgrade.status in {TaskStatus.RUNNING, TaskStatus.SUCCESS} else "failed"


@dataclass(frozen=True)
class _TargetEvaluator:
    _backend: ClusterBackend
    _needed: TargetState

    def evaluate_running_upgrade_path(self, job: Job, upgrades: Sequence[UpgradeRecord]) -> TargetState:
        """Return the target state while an upgrade path is running.

        If the path has a different target, the state is NEEDED, and a start request will report that the cluster is
        busy.
        """
        if not self._is_target_image(job.images[-1]):
            return self._needed
        hop = next((task for task in upgrades if task.task_id == job.task_id), None)
        if hop is not None and _describe_unsuccessful_outcome(hop):
            return replace(self._refuse_repeated_upgrade(hop), route_id=job.id)
        return replace(self._needed, state=TargetStatus.RUNNING, task_id=job.task_id, route_id=job.id)

    async def evaluate_unfinished_upgrade(self, upgrade: UpgradeRecord) -> TargetState:
        if self._is_target_image(upgrade.image_id):
            if _describe_unsuccessful_outcome(upgrade):
                return self._refuse_repeated_upgrade(upgrade)
            return replace(self._needed, state=TargetStatus.RUNNING, task_id=upgrade.task_id)
        cluster = self._needed.cluster
        if cluster.busy_with is not None or await self.evaluate_node_versions() is None:
            return self._needed
        remedy = advise("retry or abort it; `shardlift status {}` shows it", cluster.name)
        return self._make_refused_state(
            f"{cluster.name} has an unfinished upgrade to a different target", remedy, upgrade.task_id
        )

    async def evaluate_node_versions(self) -> TargetState | None:
        """Return the target state based on node versions, or None if any node needs the upgrade.

        The recorded image is used for nodes that do not respond.
        """
        cluster = self._needed.cluster
        target = self._needed.target
        members: dict[str, ObservedNode] = {}
        try:
            async with self._backend.open_engine(cluster) as engine:
                everyone = await engine.fetch_members()
        except EngineError as error:
            problem = f"the cluster is not responding: {error.message}"
        else:
            members = dict(everyone.details)
            missing = [node.name for node in cluster.nodes if node.name not in everyone]
            problem = (
                f"{format_names(missing)} {'is' if len(missing) == 1 else 'are'} not in the cluster" if missing else ""
            )
            if everyone.unresponsive and not missing:
                problem = UnresponsiveMemberError(everyone.unresponsive_names).message
        for node in cluster.nodes:
            member = members.get(node.name)
            if member is not None and (member.engine, member.version) != (target.engine, target.version):
                return None
            if (member is None or get_cluster_type(cluster.driver).is_provisioned) and not self._is_target_image(
                node.image_id
            ):
                return None
        release = target.engine, target.version
        if skipped := [member.name for member in members.values() if (member.engine, member.version) != release]:
            reason = f"{cluster.name} has unmanaged nodes that do not run {target.reference}: {format_names(skipped)}"
            remedy = advise("adopt the cluster again (`{}`), or stop those nodes", advise_adoption(cluster))
            return self._make_refused_state(reason, remedy)
        if not problem:
            return replace(self._needed, state=TargetStatus.REACHED)
        reason = f"Shardlift cannot verify that all nodes of {cluster.name} run {target.reference}, because {problem}"
        return self._make_refused_state(reason, advise("run `shardlift status {}`, and fix the problem", cluster.name))

    def evaluate_history(self, jobs: Sequence[Job], upgrades: Sequence[UpgradeRecord]) -> TargetState:
        """Return REFUSED if the last upgrade to this target ended early, and NEEDED otherwise.

        Jobs are checked as well as tasks. If an upgrade path is aborted before its last hop starts, no task has this
        target, so only the job records the attempt.
        """
        upgrade = next((task for task in upgrades if self._is_target_image(task.image_id)), None)
        job = next((candidate for candidate in jobs if self._is_target_image(candidate.images[-1])), None)
        if job and len(job.task_ids) < len(job.images) and (upgrade is None or upgrade.created_at < job.created_at):
            return replace(
                self._make_refused_state(self._describe_last_upgrade("was aborted"), self._suggest_new_upgrade()),
                route_id=job.id,
            )
        return (
            self._refuse_repeated_upgrade(upgrade)
            if upgrade and _describe_unsuccessful_outcome(upgrade)
            else self._needed
        )

    def _refuse_repeated_upgrade(self, upgrade: UpgradeRecord) -> TargetState:
        can_retry = upgrade.is_unfinished and upgrade.status is TaskStatus.FAILED and upgrade.recovery is None
        retry = advise("fix the cause, then run `shardlift task retry {}`", upgrade.task_id)
        remedy = retry if can_retry else self._suggest_new_upgrade()
        return self._make_refused_state(
            self._describe_last_upgrade(_describe_unsuccessful_outcome(upgrade)), remedy, upgrade.task_id
        )

    def _describe_last_upgrade(self, end: str) -> str:
        return f"the last upgrade of {self._needed.cluster.name} to {self._needed.target.reference} {end}"

    def _suggest_new_upgrade(self) -> Remedy:
        name = self._needed.cluster.name
        return advise("review `shardlift task list {}`. To try again, start the upgrade without --if-needed", name)

    def _make_refused_state(self, reason: str, remedy: Remedy, task_id: str | None = None) -> TargetState:
        return replace(self._needed, state=TargetStatus.REFUSED, task_id=task_id, reason=reason, remedy=remedy)

    def _is_target_image(self, image_id: str) -> bool:
        """Return whether an image is the target. For an adopted cluster, any image of the same release matches."""
        cluster = self._needed.cluster
        target = self._needed.target
        if image_id == target.id or get_cluster_type(cluster.driver).is_provisioned:
            return image_id == target.id
        try:
            return self._backend.get_target_image(cluster, image_id).reference == target.reference
        except ShardliftError:  # The image is no longer in the catalog.
            return False
