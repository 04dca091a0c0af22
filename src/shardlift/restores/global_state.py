"""Corrects a restored global state: it loses a task's claim and temporary settings, and another cluster's schedules.

The engine restores the global state only as a whole. So it has its own request, which precedes those of the indices:
an allocation exclusion in it could otherwise fail their primaries permanently.
"""

from collections.abc import Awaitable
from dataclasses import dataclass, field, replace

from shardlift.errors import EngineError
from shardlift.execution.changes import ChangeSender
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise
from shardlift.model.cluster_objects import Body, ObjectKind
from shardlift.model.restore import SETTING, UNSAFE_POLICY, MissingDependency, RestoreReport
from shardlift.model.restore_record import GlobalStateCorrection
from shardlift.planning.restore.global_state import (
    find_guessed_settings,
    list_setting_changes,
    warn_about_dropped_settings,
)
from shardlift.planning.restore.writing_policies import (
    describe_endangered,
    find_writers,
    iter_repositories,
    list_used_repositories,
)
from shardlift.restores.recorder import RestoreRecorder
from shardlift.restores.repositories import fetch_target_repositories
from shardlift.store.journal import Journal


@dataclass
class GlobalStateCorrector:
    """Carries out the correction in a restore's record. It is safe to repeat."""

    journal: Journal
    changes: ChangeSender
    recorder: RestoreRecorder
    _missing: list[MissingDependency] = field(default_factory=list)

    async def run(self, *, is_late: bool = False) -> RestoreReport:
        """Report the changes that the engine refuses. After any other EngineError, the correction stays on record.

        `is_late`: an operator may have changed the cluster since, and the engine may not have restored anything.
        """
        if (correction := self.recorder.record.correction) is not None:
            if self.recorder.record.may_be_foreign:
                await self._stop_writing_policies(correction, is_late=is_late)
            await self._revert_settings(correction)
        warnings = warn_about_dropped_settings(self.recorder.record.dropped_settings)
        return RestoreReport(missing=tuple(self._missing), warnings=warnings)

    async def _stop_writing_policies(self, correction: GlobalStateCorrection, *, is_late: bool) -> None:
        objects = await self.changes.engine.objects.read_metadata()
        if not (policies := find_writers(objects)):
            return
        added = list_used_repositories(objects) - {correction.source_repository} if is_late else frozenset()
        repositories = await fetch_target_repositories(self.changes.engine, added)
        # A safety snapshot makes its repository look like the target's own.
        doubtful = {correction.source_repository} if self.recorder.record.safety_snapshot else set()
        repositories = replace(repositories, own=(*correction.own_repositories, *({*repositories.own} - doubtful)))
        for (kind, name), policy in policies.items():
            if kind is ObjectKind.SLM_POLICY:
                if policy["repository"] not in repositories.own:
                    await self._pause(name, repositories.turn_off(kind, policy))
            elif endangered := repositories.list_endangered(iter_repositories(kind, policy)):
                reason, remedy = describe_endangered(endangered), repositories.advise_protection(endangered)
                self._missing.append(MissingDependency(UNSAFE_POLICY, name, f"it writes to {reason}", remedy))

    async def _pause(self, name: str, paused: Body) -> None:
        create = self.changes.engine.objects.create
        if error := await self._try(create(ObjectKind.SLM_POLICY, name, paused, overwrite=True)):
            reason = f"it could write to the original cluster's repository, and was not paused: {error.message}"
            remedy = advise(
                "immediately send {}, and give the policy a different repository", request("POST _slm/stop")
            )
            self._missing.append(MissingDependency(UNSAFE_POLICY, name, reason, remedy))

    async def _revert_settings(self, correction: GlobalStateCorrection) -> None:
        in_use = {change.key for change in await self.journal.list_unrestored_changes()}
        persistent = (await self.changes.engine.fetch_settings()).persistent
        changes = list_setting_changes(correction, persistent, in_use)
        await self.recorder.note_dropping(find_guessed_settings(correction, persistent, changes))
        for key, value in changes.items():
            if error := await self._try(self.changes.put_setting("persistent", key, value)):
                reason = f"it has the temporary value of a Shardlift task: {error.message}"
                remedy = "send " + request("PUT _cluster/settings", body={"persistent": changes})
                self._missing.append(MissingDependency(SETTING, key, reason, remedy))

    async def _try(self, change: Awaitable[None]) -> EngineError | None:
        self.recorder.lease.check()
        try:
            await change
        except EngineError as error:
            if error.is_retryable:
                raise
            return error
        return None
