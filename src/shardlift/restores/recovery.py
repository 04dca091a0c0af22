"""Completes the restores that their process has left unfinished. Each holder of a cluster's lease does this first.

It reopens the indices that a restore has closed but not overwritten, and deals with the policies and objects of those
that the engine has accepted. It never starts to restore an index, because the safety snapshot may be hours old.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from datetime import timedelta

import structlog

from shardlift.engine.calls import NAMES_PER_CHANGE, split_names
from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, FencedError, NotFoundError, RefusedError, ShardliftError
from shardlift.execution.backend import ClusterBackend
from shardlift.execution.changes import ChangeSender
from shardlift.messages.quoting import quote_name
from shardlift.model import Cluster
from shardlift.model.cluster_objects import ClusterObjects
from shardlift.model.observation import find_oldest_node
from shardlift.model.restore import NOT_SUSPENDED, RestoreReport, SnapshotContents
from shardlift.model.restore_record import RestoreRecord
from shardlift.model.values.renaming import RenamePattern
from shardlift.planning.restore.interruption import describe_interruption
from shardlift.planning.restore.plan import RestorePlan
from shardlift.restores.completion import RestoreFinisher, load_saved_objects
from shardlift.restores.global_state import GlobalStateCorrector
from shardlift.restores.overwrite import CLOSING_SUBJECT, set_indices_closed
from shardlift.restores.placement import PlacementCorrector, PlacementPlan
from shardlift.restores.recorder import RestoreRecorder
from shardlift.restores.sequence import combine_reports
from shardlift.restores.submission import RESTORE_SUBJECT, RestoreSubmitter
from shardlift.snapshots.listing import locate_snapshot
from shardlift.store.journal import Journal
from shardlift.store.leases import Lease
from shardlift.store.restore_records import RestoreRecords
from shardlift.store.snapshot_objects import SnapshotObjectStore
from shardlift.store.store import Store
from shardlift.store.unfinished_restores import UnfinishedRestores
from shardlift.timing.clock import Clock

_RETRY_DELAY = timedelta(seconds=30)

_log = structlog.get_logger(__name__)


@dataclass(frozen=True)
class RestoreRecovery:
    """Completes the unfinished restores of the cluster whose lease the caller holds."""

    store: Store
    objects: SnapshotObjectStore
    backend: ClusterBackend
    clock: Clock

    @property
    def records(self) -> RestoreRecords:
        return RestoreRecords(self.store.database)

    async def complete_all(self, lease: Lease) -> None:
        """Try each restore once. A failure is stored for `status` and a retry, and never stops the caller's work."""
        for record in await self.records.list_for_cluster(lease.cluster_id):
            if record.is_unconfirmed:
                continue
            try:
                await self.complete(lease, record)
            except FencedError:
                raise
            except ShardliftError as error:
                if error.message != record.error:
                    _log.warning("cannot complete a restore yet", snapshot=record.snapshot, error=error.message)
            except Exception:  # noqa: BLE001  (a rollback needs the lease, too)
                _log.exception("cannot complete a restore", snapshot=record.snapshot)

    async def complete(self, lease: Lease, record: RestoreRecord) -> RestoreRecord:
        """Complete a restore unless that is done, and return its record with the report."""
        if record.completed_at is not None:
            return record
        cluster = await self.store.load_cluster(lease.cluster_id)
        try:
            async with self.backend.open_engine(cluster) as engine:
                recorder = RestoreRecorder(self.records, lease, engine, record)
                try:
                    report = await _Attempt(self, cluster, engine, recorder).run()
                finally:
                    record = recorder.record
        except Exception as error:
            lease.check()
            cause = error.message if isinstance(error, ShardliftError) else f"unexpected {type(error).__name__}"
            await self.records.update(replace(record, error=cause), retry_at=self.clock.now() + _RETRY_DELAY)
            raise
        record = replace(record, report=report, error="", completed_at=self.clock.now())
        await self.records.update(record)
        _log.info("completed an interrupted restore", cluster=cluster.name, snapshot=record.snapshot)
        return record


@dataclass
class _Attempt:
    """One attempt to complete a restore. It observes the indices first, because anything may have happened to them."""

    recovery: RestoreRecovery
    cluster: Cluster
    engine: Engine
    recorder: RestoreRecorder

    def __post_init__(self) -> None:
        database = self.recovery.store.database
        self._journal = Journal(database, self.recorder.lease)
        self._changes = ChangeSender.from_journal(self._journal, self.engine)
        self._unfinished = UnfinishedRestores(database, self.cluster.id, self.recorder.record.snapshot)

    async def run(self) -> RestoreReport:
        if not (await self.engine.fetch_health()).is_state_recovered:
            raise EngineError("the cluster has not loaded its indices yet")
        await self._changes.settle(CLOSING_SUBJECT)
        try:
            await self._reopen_indices()  # the engine then refuses a request that is still on its way
        except EngineError:
            await self._complete_indices()  # a policy could delete them in the meantime
            raise
        return await self._complete_indices()

    async def _reopen_indices(self) -> None:
        closed = self.recorder.record.list_left_closed(await self.engine.restores.fetch_indices())
        for batch in split_names(closed, NAMES_PER_CHANGE):
            await set_indices_closed(self._changes, batch, closed=False)

    async def _complete_indices(self) -> RestoreReport:
        await self._changes.settle(RESTORE_SUBJECT)
        state = await GlobalStateCorrector(self._journal, self._changes, self.recorder).run(is_late=True)
        record = await self._identify_snapshot(self.recorder.record)
        progress = await self.engine.restores.fetch_progress()
        recovered = {index.index for index in progress.restored if index.snapshot == record.snapshot}
        existing = {index.name: index for index in await self.engine.restores.fetch_indices()}
        restored = {
            old: new
            for old, new in record.indices.items()
            if new in existing and record.has_restored(existing[new], recovered)
        }
        await self.recorder.note_acceptance(restored.values())
        await self._unfinished.remove((record.sent | record.accepted).difference(restored.values()))
        report = await self._finish(record, restored) if restored or record.has_global_state else RestoreReport()
        report = combine_reports(report, state).add_earlier_changes(self.recorder.record.report)
        return replace(report, warnings=(*describe_interruption(record, restored, existing), *report.warnings))

    async def _identify_snapshot(self, record: RestoreRecord) -> RestoreRecord:
        if record.snapshot_ended_at is not None:
            return record
        try:
            snapshot = await locate_snapshot(self.cluster, self.engine, record.snapshot, prefers_writable=False)
        except NotFoundError, RefusedError:  # it then counts as a snapshot without saved objects
            return record
        return replace(record, snapshot_uuid=snapshot.uuid, snapshot_ended_at=snapshot.ended_at)

    async def _finish(self, record: RestoreRecord, restored: Mapping[str, str]) -> RestoreReport:
        """Deal with the policies, objects and filters of the restored indices, whose new names are the values."""
        cluster, engine, recorder = self.cluster, self.engine, self.recorder
        saved, warnings = await load_saved_objects(self.recovery.objects, cluster.project_id, record.snapshot_uuid)
        oldest = find_oldest_node(await engine.fetch_nodes() or await engine.fetch_all_nodes())
        finisher = RestoreFinisher(
            engine,
            recorder.lease,
            self._unfinished,
            cluster,
            record.snapshot,
            saved,
            oldest,
            record.may_be_foreign,
            recorder.note_report,
            record.rebuild,
        )
        plan, now = _rebuild_plan(record, restored), self.recovery.clock.now()
        report = await finisher.run(plan, SnapshotContents(()), now, everything=record.everything)
        if unchecked := report.find_unchecked():
            raise EngineError(unchecked.reason)
        if danger := next((entry for entry in report.missing if entry.kind == NOT_SUSPENDED), None):
            raise EngineError(f"{quote_name(danger.name)}: {danger.reason}; {danger.remedy}")
        report = replace(report, warnings=(*warnings, *report.warnings))
        return combine_reports(report, await self._correct_filters(record, restored.values(), saved))

    async def _correct_filters(
        self, record: RestoreRecord, names: Collection[str], saved: ClusterObjects | None
    ) -> RestoreReport:
        """Without a plan, the corrector reports a failed index instead of restoring it again."""
        submitter = RestoreSubmitter(
            self._changes,
            self.cluster,
            "",
            record.snapshot,
            RenamePattern(),
            _rebuild_plan(record, {}),
            self._unfinished,
            self.recorder,
            exempts_from_ism=False,
        )
        corrector = PlacementCorrector(self._changes, submitter, PlacementPlan((), (), {}), saved)
        return await corrector.run(resumes=True, only=names)


def _rebuild_plan(record: RestoreRecord, restored: Mapping[str, str]) -> RestorePlan:
    return RestorePlan(
        names=tuple(restored),
        indices=restored,
        aliases=False,
        bytes=None,
        left_out=(),
        streams=record.streams,
        detached={index: stream for index, stream in record.detached.items() if index in restored},
        global_state=record.global_state,
    )
