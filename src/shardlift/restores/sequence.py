"""The order of a restore's changes, which may take several requests, and the combined report on them."""

from collections.abc import Callable
from dataclasses import dataclass, replace

from shardlift.errors import EngineError, ShardliftError
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import join_remedies
from shardlift.model.restore import RestoreReport, SnapshotContents
from shardlift.planning.restore.plan import RestorePlan
from shardlift.restores.completion import RestoreFinisher
from shardlift.restores.overwrite import OverwriteGuard
from shardlift.restores.placement import PlacementCorrector
from shardlift.timing.clock import Clock


@dataclass(frozen=True)
class RestoreSequence:
    """Carries out a planned and confirmed restore."""

    overwrite: OverwriteGuard
    corrector: PlacementCorrector
    make_finisher: Callable[[], RestoreFinisher]
    contents: SnapshotContents
    clock: Clock

    async def submit(self, safety_snapshot: str | None) -> None:
        """Send all requests. If one fails, complete the earlier ones first, so that no policy deletes their indices."""
        submitter = self.corrector.submitter
        try:
            async with self.overwrite.close_replaced_indices():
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
        return _combine_reports(report, await finish() if self.corrector.has_repeated else report, placed)


def _combine_reports(first: RestoreReport, latest: RestoreReport, placement: RestoreReport) -> RestoreReport:
    """Combine what all runs of the finisher have done with what the latest one, and the filters, leave to do."""
    return replace(
        latest,
        created=tuple(dict.fromkeys((*first.created, *latest.created))),
        suspended=tuple(dict.fromkeys((*first.suspended, *latest.suspended))),
        unmanaged=tuple(dict.fromkeys((*first.unmanaged, *latest.unmanaged))),
        missing=(*latest.missing, *placement.missing),
        warnings=(*placement.warnings, *latest.warnings),
        dropped_filters=placement.dropped_filters,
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
