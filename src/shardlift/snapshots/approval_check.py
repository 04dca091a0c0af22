"""What the approval of a canary needs from the snapshots, as far as a read of the cluster can tell."""

from dataclasses import dataclass

from shardlift.execution.freshness import FreshnessCheck
from shardlift.execution.task_snapshots import is_snapshot_waived
from shardlift.messages.remedy import advise
from shardlift.model import Task
from shardlift.model.snapshot_request import find_expiry
from shardlift.model.wait import SNAPSHOT_EXPIRES_AT, SNAPSHOT_FAILURE
from shardlift.snapshots.repository_verification import RepositoryVerifier
from shardlift.snapshots.taker import SnapshotChecker


@dataclass(frozen=True, slots=True)
class ApprovalCheck:
    """The result of the check before an approval.

    `takes_snapshot`: the task must take one before the approval takes effect.
    `risk`: why the approval must be forced, or an empty string. `remedy` removes that risk, if anything can.
    """

    takes_snapshot: bool = False
    risk: str = ""
    remedy: str = ""


async def check_approval(
    checker: SnapshotChecker, verifier: RepositoryVerifier, task: Task, *, has_other_snapshot: bool
) -> ApprovalCheck:
    """Check a waiting or held canary. Raises EngineError.

    `has_other_snapshot`: whether an operator has taken a fresh one after the task ended.
    """
    await checker.close_ended_requests(task.id)
    complete = [request for request in await checker.requests.list_all(task.id) if request.is_complete]
    if failure := complete and await verifier.verify_on_new_version(complete[-1].repository):
        return ApprovalCheck(risk=str(failure), remedy="repair the repository on the canary, and approve again")
    restorable = [request for request in complete if request.uuid]
    has_spare = task.plan.canary is not None and task.plan.canary.spare is not None  # it has received shards already
    is_needed = not (has_other_snapshot or has_spare or is_snapshot_waived(task))
    if not is_needed or await FreshnessCheck(checker.engine, checker.engine.clock).find_fresh(restorable):
        return ApprovalCheck()
    if obstacle := await checker.find_obstacle():
        remedy = advise(
            "change that first, or see whether `shardlift status {}` offers a rejection", checker.cluster.name
        )
        return ApprovalCheck(
            risk=f"Shardlift cannot take the fresh snapshot that it needs, because {obstacle}", remedy=remedy
        )
    take = advise("run `shardlift snapshot create {}`, and approve again", checker.cluster.name)
    if (wait := task.canary_wait) is None:
        return ApprovalCheck(risk="Shardlift has no snapshot from the last hour that can undo the upgrade", remedy=take)
    is_latest = wait.evidence.get(SNAPSHOT_EXPIRES_AT) == (find_expiry(restorable) or task.created_at).isoformat()
    if is_latest and (cause := wait.evidence.get(SNAPSHOT_FAILURE)):
        return ApprovalCheck(risk=f"it needs a fresh snapshot, but {cause}", remedy=advise("fix the cause, {}", take))
    return ApprovalCheck(takes_snapshot=True)
