"""The snapshots of one run of an upgrade. Its irreversible step is the first shard on the new version."""

import asyncio
import math
from datetime import datetime

from shardlift.execution.fresh_snapshots import FreshSnapshots, WaitReporter, describe_snapshot_stage
from shardlift.execution.running_snapshots import SnapshotFailedError
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Health, Task
from shardlift.model.host_report import RehearsalResult
from shardlift.model.snapshot_request import Occasion, SnapshotRequest, find_expiry
from shardlift.model.stages import SNAPSHOT_STAGE, Stage
from shardlift.planning.roles import is_master_eligible
from shardlift.store.journal import Journal

_START_SNAPSHOTS_MAX = 2  # a third would not fit into the maintenance window either
_ACCEPTED = Stage(SNAPSHOT_STAGE, "the approval has accepted the older one", RehearsalResult.INCONCLUSIVE)


def is_snapshot_waived(task: Task) -> bool:
    """Return whether the task takes no further snapshot, because its plan has none or an approval went without."""
    return task.plan.snapshot is None or _ACCEPTED in task.snapshot_stages


class TaskSnapshots:
    """Takes the snapshots that a task's plan asks for, and records their results as stages.

    `is_needed` is false if the plan has none, if an optional one has failed, if an approval has accepted an older one,
    or if it is too late for one.
    """

    def __init__(self, fresh: FreshSnapshots, journal: Journal, cluster: Cluster, task: Task) -> None:
        self._cluster = cluster
        self._fresh = fresh
        self.journal = journal
        self._task = task
        self._lock = asyncio.Lock()  # the nodes of a batch stop in parallel
        self._is_left_for_later = False
        self.requested = fresh.requested
        self.is_needed = not is_snapshot_waived(task)

    async def list_requests(self) -> list[SnapshotRequest]:
        return await self._fresh.list_requests() if self._task.plan.snapshot else []

    async def list_complete(self) -> list[SnapshotRequest]:
        return [request for request in await self.list_requests() if request.is_complete]

    async def list_restorable(self) -> list[SnapshotRequest]:
        """Return the complete snapshots that the old version can restore, oldest first."""
        return [request for request in await self.list_complete() if request.uuid]

    async def find_expiry(self) -> datetime:
        """Return when the latest snapshot for the old version stops being fresh. Without one, that is in the past."""
        return find_expiry(await self.list_restorable()) or self._task.created_at

    async def is_fresh(self) -> bool:
        return await self._fresh.find_fresh(await self.list_restorable()) is not None

    async def take_first(self, report: WaitReporter) -> None:
        """Take a snapshot before the first node, unless the task has a fresh one, or has taken one more already."""
        if not self.is_needed:
            return
        complete = await self.list_complete()
        if found := await self._fresh.find_fresh(complete):
            await self._record_stage(found)  # a crash may have followed its end
        elif len(complete) < _START_SNAPSHOTS_MAX and not self._is_left_for_later:
            await (self._take_before_repair(report) if self._is_repair_exempt else self.take(Occasion.START, report))

    async def refresh(self, report: WaitReporter) -> bool:
        """Take snapshots until one is fresh, unless the old version could not restore them. Return whether it did.

        If a repair has gone first without one, the next healthy node gets one even then, for the new version.
        """
        has_waited = False
        async with self._lock:
            while self.is_needed and not await self.is_fresh():  # ends after the second, see `find_expiry`
                if await self.requested.find_obstacle():
                    if has_waited := not await self.list_complete():
                        await self.take(Occasion.START, report)
                    self.is_needed = False
                    break
                await self.take(Occasion.REFRESH, report)
                has_waited = True
        return has_waited

    async def take(self, occasion: Occasion, report: WaitReporter) -> None:
        """Take one snapshot. Raises SnapshotFailedError if it fails and is required."""
        plan = self._task.plan
        assert plan.snapshot is not None, "the task takes snapshots"
        is_urgent = not plan.snapshot.is_required and any(node.repair for node in plan.nodes)
        limit_s = self._fresh.settings.safety_timeout_s if is_urgent else math.inf
        try:
            await self._record_stage(await self._fresh.take(occasion, report, limit_s))
        except SnapshotFailedError as error:
            if plan.snapshot.is_required:
                raise SnapshotFailedError(error.message, remedy=advise("{}; then try again", error.remedy)) from None
            self.is_needed = False
            stage = Stage(SNAPSHOT_STAGE, f"the upgrade continues without it: {error.message}", RehearsalResult.FAILED)
            await self.journal.add_snapshot_stage(self._task.id, stage)

    @property
    def _is_repair_exempt(self) -> bool:
        """Whether the task starts with a repair that may go ahead without the snapshot that the other nodes need."""
        plan = self._task.plan
        is_required = plan.snapshot is not None and plan.snapshot.is_required
        return is_required and not (plan.downtime or plan.rule_options.snapshot) and plan.nodes[0].repair

    async def _take_before_repair(self, report: WaitReporter) -> None:
        """Try now, because a repaired node can receive shards. Limit the wait only if the cluster needs that node."""
        engine, cluster = self._fresh.engine, self._cluster
        has_vote = any(
            is_master_eligible(cluster.get_node(plan.name), None) for plan in self._task.plan.nodes if plan.repair
        )
        is_urgent = has_vote or (await engine.fetch_health()).status is not Health.GREEN
        limit_s = self._fresh.settings.safety_timeout_s if is_urgent else math.inf
        try:
            await self._record_stage(await self._fresh.take(Occasion.START, report, limit_s))
        except SnapshotFailedError as error:
            self._is_left_for_later = True
            text = f"the repair goes first, and the next healthy node needs a new one: {error.message}"
            await self.journal.add_snapshot_stage(self._task.id, Stage(SNAPSHOT_STAGE, text, RehearsalResult.FAILED))

    async def accept_older(self) -> None:
        """Take no further snapshot, because an operator has approved the canary although none was possible."""
        await self.journal.add_snapshot_stage(self._task.id, _ACCEPTED)
        self.is_needed = False

    async def verify_repository(self) -> str:
        """Return why the task's repository fails verification now, or an empty string."""
        complete = await self.list_complete()
        return await self.requested.verify_repository(complete[-1].repository) if complete else ""

    async def _record_stage(self, request: SnapshotRequest) -> None:
        await self.journal.add_snapshot_stage(self._task.id, describe_snapshot_stage(request))
