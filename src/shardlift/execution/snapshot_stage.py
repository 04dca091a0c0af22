"""The stage of an upgrade that takes its first snapshot: after the preparation, and before any setting changes."""

from collections.abc import Awaitable, Callable
from datetime import timedelta

from shardlift.execution.context import AbortedError, StepFailedError, SuspendedError
from shardlift.execution.downtime.state import FullRestartState
from shardlift.execution.fresh_snapshots import RECHECK_AFTER_S
from shardlift.execution.task_run import TaskRun
from shardlift.messages.remedy import advise, join_remedies
from shardlift.model import Finding, Wait, WaitKind, make_pause_wait
from shardlift.model.finding import FindingTag
from shardlift.model.snapshot_request import Occasion
from shardlift.planning.rules.backups import indices_backed_up
from shardlift.planning.rules.rollback_data import way_back_exists
from shardlift.timing.deadlines import Deadline

_COVERAGE_RULES = {indices_backed_up.id, way_back_exists.id}
_COVERAGE_REPEATS_MAX = 2  # clients may never stop creating indices
_STABILITY_POLL_S = 10.0


class SnapshotStage:
    """Takes the snapshot, and repeats the checks that it has outdated."""

    def __init__(self, run: TaskRun) -> None:
        self._run = run
        self._context = run.context
        self._task = run.task
        self._reported: Wait | None = None

    async def run(self, wait_for_gates: Callable[[], Awaitable[None]]) -> None:
        """Return once the first node can start. May run twice: it continues with the snapshots that it has requested.

        Raises AbortedError, SuspendedError, SnapshotFailedError, StepFailedError or EngineError.
        """
        snapshots, clock = self._run.snapshots, self._context.clock
        if self._task.plan.downtime and not await self._is_in_service():
            return  # a failed shutdown has left nodes down; the next shutdown tests the snapshot's age
        since = min((request.created_at for request in await snapshots.list_requests()), default=clock.now())
        while True:  # `take_first` takes two at most
            start = clock.now()
            await self._run.retry(lambda: snapshots.take_first(self._report))
            await self._report(None)
            if clock.now() - start <= timedelta(seconds=RECHECK_AFTER_S):
                break
            await wait_for_gates()
        is_outdated = clock.now() - since > timedelta(seconds=RECHECK_AFTER_S)
        if is_outdated or self._task.plan.needs_complete_snapshot:
            await self._repeat_rules(all_rules=is_outdated)
            await self._report(None)

    async def _is_in_service(self) -> bool:
        return await FullRestartState(self._context, self._task, self._run.rows).is_in_service()

    async def _repeat_rules(self, *, all_rules: bool) -> None:
        """Raise StepFailedError if a rule blocks. New indices get another snapshot, and recoveries get some time."""
        context, snapshots = self._context, self._run.snapshots
        deadline = Deadline(context.settings.safety_timeout_s, context.clock.elapsed_s)
        repeats = 0
        while True:  # bounded by the deadline and the repeats
            found = await self._run.retry(lambda: context.repeat_check(self._task))
            blocking = tuple(finding for finding in found if all_rules or finding.rule in _COVERAGE_RULES)
            others = [finding for finding in blocking if finding.tag is not FindingTag.SNAPSHOT_POSSIBLE]
            if not blocking:
                return
            if not others and snapshots.is_needed and repeats < _COVERAGE_REPEATS_MAX:
                repeats += 1
                await self._run.retry(lambda: snapshots.take(Occasion.START, self._report))
            elif others and _are_transient(others) and not deadline.has_expired():
                await self._report(Wait(WaitKind.SNAPSHOT, f"the cluster to stabilize: {others[0].reason}"))
                await context.clock.sleep(_STABILITY_POLL_S)
            else:
                remedies = join_remedies("; ", dict.fromkeys(finding.remedy for finding in blocking))
                raise StepFailedError(
                    "the upgrade cannot start after its snapshot",
                    findings=blocking,
                    remedy=advise("{}; then try again", remedies),
                )

    async def _report(self, wait: Wait | None) -> None:
        journal = self._context.journal
        journal.lease.check()
        control = await journal.load_control_state(self._task.id)
        if control.aborting:
            raise AbortedError("an operator aborted the task during its snapshot")
        if control.paused:
            raise SuspendedError(make_pause_wait(self._task.id))
        if wait != self._reported:
            await journal.record_wait(self._task.id, wait)
            self._reported = wait
        await self._run.access_wait.wait()


def _are_transient(findings: list[Finding]) -> bool:
    return all(finding.tag is FindingTag.PASSES_BY_ITSELF for finding in findings)
