"""The context shared by the stages of a job."""

from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta

from shardlift.admission.admission import Admission
from shardlift.comparison.sandbox.sensitive_values import SensitiveValueCache
from shardlift.errors import ShardliftError
from shardlift.execution.context import AbortedError
from shardlift.messages.remedy import get_commands
from shardlift.model import Cluster, Image, Wait, WaitKind
from shardlift.model.job import Job
from shardlift.model.stages import Stage
from shardlift.model.wait import STAGES
from shardlift.snapshots.service import SnapshotService
from shardlift.store.jobs import JobJournal, JobStore

RETRY_DELAY_S = 30.0
"""Seconds before a blocked hop is retried."""
LONG_RETRY_DELAY_S = 3600.0
"""Seconds before a retry of work that is expensive for the hosts or the cluster, such as a failed rehearsal."""
ABORT_TO_CHANGE_OPTIONS = ". To add an option, abort the upgrade and start it again"


@dataclass(frozen=True, slots=True)
class JobContext:
    """Everything that a job needs to operate on a cluster while it holds the cluster lease.

    `stages`: the stages that this attempt has found to be finished.
    """

    cluster: Cluster
    journal: JobJournal
    jobs: JobStore
    admission: Admission
    snapshots: SnapshotService
    sensitive_values: SensitiveValueCache
    stages: list[Stage] = field(default_factory=list)

    def get_time_from_now(self, seconds: float) -> datetime:
        return self.admission.clock.now() + timedelta(seconds=seconds)

    def measure_wait(self, job: Job, key: str) -> tuple[str, timedelta]:
        """Return when a wait began, and how long ago. It begins now, unless the job's wait has this evidence key."""
        now = self.admission.clock.now()
        since = str((job.waits and job.waits.evidence.get(key)) or now.isoformat())
        return since, now - datetime.fromisoformat(since)

    def find_next_image(self, job: Job) -> Image | None:
        """Return the image of the next hop, or None if all hops have started."""
        remaining = job.images[len(job.task_ids) :]
        return self.admission.backend.get_target_image(self.cluster, remaining[0]) if remaining else None

    def make_blocked_hop_wait(self, image: Image, reason: str, retry_s: float, **evidence: object) -> Wait:
        """Build the wait status of a hop that is blocked until an operator acts."""
        names = {"cluster": self.cluster.name, "image": image.reference}
        evidence |= {"commands": list(commands)} if (commands := get_commands(reason)) else {}
        return Wait(WaitKind.HOP_BLOCKED, reason, names | evidence, self.get_time_from_now(retry_s))

    def add_stages(self, wait: Wait) -> Wait:
        stages = [stage.as_dict() for stage in dict.fromkeys(self.stages)]
        return replace(wait, evidence={**wait.evidence, STAGES: stages}) if stages else wait

    async def reload(self, job: Job) -> Job:
        """Return the job's current record. Raises AbortedError if it was aborted after the runner loaded it."""
        current = await self.jobs.get(job.id)
        if current is None or current.aborting:
            raise AbortedError("an operator aborted the job")
        return current


def format_error_with_remedy(error: ShardliftError) -> str:
    return error.message + "; remedy: " + error.remedy if error.remedy else error.message
