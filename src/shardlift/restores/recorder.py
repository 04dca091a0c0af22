"""Keeps the record of a running restore up to date, so that the next process can complete it after a crash."""

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace

from shardlift.engine.protocol import Engine
from shardlift.model.restore import RestoreReport
from shardlift.model.restore_record import GlobalStateCorrection, RestoreRecord, get_index_identity
from shardlift.store.database import StoreError
from shardlift.store.leases import Lease
from shardlift.store.restore_records import RestoreRecords


@dataclass
class RestoreRecorder:
    """Records each change before it is sent, and raises StoreError if it cannot.

    A result that cannot be stored does not stop the restore, because its indices still need protection from their
    policies. The next process finds that result in the cluster.
    """

    records: RestoreRecords
    lease: Lease
    engine: Engine
    record: RestoreRecord

    async def begin(self) -> None:
        """Store the record. A restore of only the saved objects leaves nothing to complete, and needs none."""
        if self.record.indices or self.record.global_state:
            await self.records.add(self.lease.cluster_id, self.record)

    async def note_closing(self, names: Collection[str]) -> None:
        """Record existing indices that are about to be overwritten. Those that are open are about to be closed."""
        if not (wanted := {*names}):
            return
        indices = [index for index in await self.engine.restores.fetch_indices() if index.name in wanted]
        identities = {**self.record.identities, **{index.name: get_index_identity(index) for index in indices}}
        closed = self.record.closed | {index.name for index in indices if not index.closed}
        await self._save_intent(replace(self.record, identities=identities, closed=closed))

    async def note_global_state(self, correction: GlobalStateCorrection) -> None:
        await self._save_intent(replace(self.record, correction=correction))

    async def note_global_state_accepted(self) -> None:
        await self._save_result(replace(self.record, has_global_state=True))

    async def note_dropping(self, settings: Mapping[str, str]) -> None:
        await self._save_result(replace(self.record, dropped_settings={**self.record.dropped_settings, **settings}))

    async def note_corrected(self) -> None:
        """Record that the global state needs no correction anymore, also because the engine has refused it."""
        await self._save_result(replace(self.record, correction=None))

    async def note_open(self, names: Collection[str]) -> None:
        await self._save_result(replace(self.record, closed=self.record.closed.difference(names)))

    async def note_sending(self, names: Collection[str]) -> None:
        await self._save_intent(replace(self.record, sent=self.record.sent.union(names)))

    async def note_refusal(self, names: Collection[str]) -> None:
        await self._save_result(replace(self.record, sent=self.record.sent.difference(names)))

    async def note_acceptance(self, names: Collection[str]) -> None:
        record = self.record
        await self._save_result(
            replace(record, accepted=record.accepted.union(names), closed=record.closed.difference(names))
        )

    async def note_report(self, report: RestoreReport) -> None:
        """Record what a later run could not find out again, such as the policy that an index had."""
        await self._save_result(replace(self.record, report=report.add_earlier_changes(self.record.report)))

    async def end(self, *, is_completed: bool) -> bool:
        """Remove the record unless work is left, and return whether it is gone.

        `is_completed`: the policies and objects of the accepted indices have been dealt with.
        """
        record = self.record
        if not (record.indices or record.global_state):
            return True
        is_unsettled = record.correction or record.closed or record.sent - record.accepted
        if is_unsettled or (record.accepted and not is_completed):
            return False
        with suppress(StoreError):
            await self.records.remove(record)
            return True
        return False

    async def _save_intent(self, record: RestoreRecord) -> None:
        self.lease.check()
        await self.records.update(record)
        self.record = record

    async def _save_result(self, record: RestoreRecord) -> None:
        is_changed, self.record = record != self.record, record
        if is_changed and self.lease.is_held():
            with suppress(StoreError):
                await self.records.update(record)
