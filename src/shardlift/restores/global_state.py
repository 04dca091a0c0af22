"""Corrects a restored global state: it loses a task's claim and temporary settings, and another cluster's schedules.

The engine restores the global state only as a whole. So it has its own request, which precedes those of the indices:
an allocation exclusion in it could otherwise fail their primaries permanently.
"""

from collections.abc import Awaitable
from dataclasses import dataclass, field

from shardlift.errors import EngineError
from shardlift.execution.changes import ChangeSender
from shardlift.messages.quoting import request
from shardlift.model.cluster_objects import ObjectKind
from shardlift.model.paused_schedules import is_paused
from shardlift.model.restore import SETTING, UNSAFE_POLICY, MissingDependency, RestoreReport
from shardlift.model.restore_record import GlobalStateCorrection
from shardlift.planning.restore.global_state import list_setting_changes, warn_about_guesses
from shardlift.planning.restore.writing_policies import iter_repositories
from shardlift.restores.recorder import RestoreRecorder
from shardlift.restores.repositories import fetch_target_repositories
from shardlift.store.journal import Journal


@dataclass
class GlobalStateCorrector:
    """Carries out the correction in a restore's record. It is safe to repeat.

    `endangering`: the entries for ILM policies that would write to a repository of the original cluster.
    """

    journal: Journal
    changes: ChangeSender
    recorder: RestoreRecorder
    endangering: list[MissingDependency] = field(default_factory=list)
    _missing: list[MissingDependency] = field(default_factory=list)

    async def run(self) -> RestoreReport:
        """Report the changes that the engine refuses. After any other EngineError, the correction stays on record."""
        if (correction := self.recorder.record.correction) is None:
            return RestoreReport()
        if self.recorder.record.may_be_foreign:
            await self._stop_writing_policies(correction)
        warnings = await self._revert_settings(correction)
        report = RestoreReport(missing=(*self.endangering, *self._missing), warnings=tuple(warnings))
        await self.recorder.note_corrected()
        return report

    async def _stop_writing_policies(self, correction: GlobalStateCorrection) -> None:
        engine, used = self.changes.engine, correction.used_repositories
        objects = await engine.objects.read_metadata()
        schedules, lifecycles = (
            {
                name: body
                for name, body in objects.get_definitions(kind).items()
                if {*iter_repositories(kind, body)} - used
            }
            for kind in (ObjectKind.SLM_POLICY, ObjectKind.ILM_POLICY)
        )
        if not (schedules or lifecycles):
            return
        repositories = await fetch_target_repositories(engine, used)
        kind = ObjectKind.SLM_POLICY
        for name, policy in schedules.items():
            paused = repositories.turn_off(kind, policy)
            if not is_paused(policy) and (
                error := await self._try(engine.objects.create(kind, name, paused, overwrite=True))
            ):
                reason = f"it could write to the original cluster's repository, and was not paused: {error.message}"
                remedy = (
                    "immediately send " + request("POST _slm/stop") + ", and give the policy a different repository"
                )
                self._missing.append(MissingDependency(UNSAFE_POLICY, name, reason, remedy))
        for name, policy in lifecycles.items():
            if endangered := repositories.list_endangered(ObjectKind.ILM_POLICY, policy):
                self.endangering.append(
                    MissingDependency(UNSAFE_POLICY, name, *repositories.explain_danger(endangered))
                )

    async def _revert_settings(self, correction: GlobalStateCorrection) -> list[str]:
        in_use = {change.key for change in await self.journal.list_unrestored_changes()}
        persistent = (await self.changes.engine.fetch_settings()).persistent
        changes = list_setting_changes(correction, persistent, in_use)
        for key, value in changes.items():
            if error := await self._try(self.changes.put_setting("persistent", key, value)):
                reason = f"it has the temporary value of a Shardlift task: {error.message}"
                remedy = "send " + request("PUT _cluster/settings", body={"persistent": changes})
                self._missing.append(MissingDependency(SETTING, key, reason, remedy))
        return warn_about_guesses(correction, persistent, changes)

    async def _try(self, change: Awaitable[None]) -> EngineError | None:
        self.recorder.lease.check()
        try:
            await change
        except EngineError as error:
            if error.is_retryable:
                raise
            return error
        return None
