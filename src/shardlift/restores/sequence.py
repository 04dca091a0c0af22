"""The order of a restore's changes, which may take several requests, and the combined report on them."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from shardlift.engine.outcomes import UnknownOutcomeError
from shardlift.errors import EngineError, ShardliftError
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise, join_remedies
from shardlift.model.restore import RestoreReport, SnapshotContents
from shardlift.model.restore_record import GlobalStateCorrection
from shardlift.planning.restore.plan import RestorePlan
from shardlift.restores.completion import RestoreFinisher
from shardlift.restores.global_state import GlobalStateCorrector
from shardlift.restores.overwrite import OverwriteGuard
from shardlift.restores.placement import PlacementCorrector
from shardlift.restores.recorder import RestoreRecorder
from shardlift.timing.clock import Clock


@dataclass
class RestoreSequence:
    """Carries out a planned and confirmed restore. `correction` is set if it includes the global state."""

    overwrite: OverwriteGuard
    corrector: PlacementCorrector
    recorder: RestoreRecorder
    make_finisher: Callable[[], RestoreFinisher]
    contents: SnapshotContents
    clock: Clock
    state_corrector: GlobalStateCorrector
    correction: GlobalStateCorrection | None
    _state_report: RestoreReport = field(default_factory=RestoreReport)
    _is_completed: bool = False

    async def run(self, warnings: Sequence[str]) -> RestoreReport:
        """Restore, and return a report that includes `warnings`. What remains undone stays on record."""
        await self.recorder.begin()
        try:
            await self._restore_global_state()
            await self._submit(self.recorder.record.safety_snapshot)
            lockout = await self.overwrite.wait_for_security_index()
            report = await self.complete(self.corrector.submitter.plan, everything=self.recorder.record.everything)
        except ShardliftError as error:
            self._mention_global_state(error)
            error.remedy = join_remedies("; ", filter(None, (error.remedy, *await self._end()))) or None
            raise
        report = combine_reports(report, self._state_report)
        return replace(report, warnings=(*lockout, *warnings, *report.warnings, *await self._end()))

    async def _restore_global_state(self) -> None:
        if self.correction is None:
            return
        try:
            await self.corrector.submitter.submit_global_state(self.correction, self.contents)
        except UnknownOutcomeError as error:  # no read can confirm this request, so its correction stays on record
            with suppress(EngineError):
                await self.state_corrector.run(is_late=True)
            error.message += "; the global state may have been replaced, but no index was restored"
            error.remedy = "repeat the restore"
            raise
        self._state_report = await self.state_corrector.run()
        await self.recorder.note_corrected()

    def _mention_global_state(self, error: ShardliftError) -> None:
        if not self.recorder.record.has_global_state:
            return
        safety = self.recorder.record.safety_snapshot
        saved = f", and the previous one is in the safety snapshot {safety}" if safety else ""
        error.message += f"; the global state has been replaced{saved}"
        notes = (f"{quote_name(entry.name)}: " + entry.remedy for entry in self._state_report.missing)
        error.remedy = join_remedies("; ", filter(None, (*notes, error.remedy, *self._state_report.warnings)))

    async def _end(self) -> tuple[str, ...]:
        if await self.recorder.end(is_completed=self._is_completed):
            return ()
        return (advise("`shardlift status {}` shows what the restore has left to do", self.overwrite.target.name),)

    async def _submit(self, safety_snapshot: str | None) -> None:
        """Send all requests. If one fails, complete the earlier ones first, so that no policy deletes their indices."""
        submitter = self.corrector.submitter
        try:
            async with self.overwrite.close_replaced_indices(self.recorder):
                await submitter.submit(self.corrector.planned.parts, self.contents)
        except ShardliftError as error:
            saved = f"the replaced data is in the safety snapshot {safety_snapshot}"
            if submitter.accepted:
                accepted = replace(submitter.plan, names=tuple(submitter.accepted), detached={})
                _mention_accepted_requests(error, accepted, await self.complete(accepted, everything=False))
                error.message += f", and {saved}" if safety_snapshot else ""
            elif safety_snapshot and isinstance(error, EngineError):
                error.message += f"; if the restore has started, {saved}"
            raise

    async def complete(self, plan: RestorePlan, *, everything: bool) -> RestoreReport:
        """Complete the accepted requests. For `everything`, see `RestoreFinisher.run`.

        The finisher comes first, because it suspends the policies. An index that is restored again has its policy back.
        """

        async def finish() -> RestoreReport:
            return await self.make_finisher().run(plan, self.contents, self.clock.now(), everything=everything)

        report = await finish()
        placed = await self.corrector.run(resumes=everything and not plan.names)
        if self.corrector.has_repeated:
            report = (await finish()).add_earlier_changes(report)
        self._is_completed = report.find_unchecked() is None
        return combine_reports(report, placed)


def combine_reports(objects: RestoreReport, other: RestoreReport) -> RestoreReport:
    """Combine the finisher's report with that on the filters, or on the global state."""
    return replace(
        objects,
        missing=(*objects.missing, *other.missing),
        warnings=(*other.warnings, *objects.warnings),
        dropped_filters=(*objects.dropped_filters, *other.dropped_filters),
    )


def _mention_accepted_requests(error: ShardliftError, accepted: RestorePlan, report: RestoreReport) -> None:
    """Extend the error of a later request with the result of the earlier ones."""
    names = [quote_name(accepted.indices[name]) for name in accepted.names if name in accepted.indices]
    error.message += f"; the restore of {format_names(names)} has already started"
    notes = (
        error.remedy,
        "select only the remaining indices when you repeat the restore",
        *(f"{quote_name(entry.name)}: {entry.reason}: " + entry.remedy for entry in report.missing),
        *(f"to resume the policy that would delete {quote_name(s.index)}, send " + s.resume for s in report.suspended),
        *(f"{quote_name(entry.index)} has no ISM policy, because {entry.reason}" for entry in report.unmanaged),
        *report.warnings,
    )
    error.remedy = join_remedies("; ", filter(None, notes))
