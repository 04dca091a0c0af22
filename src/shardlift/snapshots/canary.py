"""Snapshots while a canary waits for approval. See docs/dev/decisions/canary-snapshots.md.

The task usually holds the cluster lease, so a request is stored, and the holder of the lease starts the snapshot. The
snapshot is marked before it is sent, and only a check after its end removes the mark.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

import structlog

from shardlift.engine.protocol import Engine
from shardlift.errors import BusyError, EngineError, FencedError, ShardliftError, UnresponsiveMemberError
from shardlift.execution.changes import ChangeSender
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, ObservedSnapshot, SnapshotState
from shardlift.model.changes import ClusterChange, SnapshotResult, format_snapshot_subject
from shardlift.model.upgrade_periods import mark_canary_snapshot, unmark_canary_snapshot
from shardlift.planning.snapshots import find_canary_snapshot_obstacle, list_unknown_nodes
from shardlift.snapshots.starter import ALL_OBJECTS, SnapshotStarter
from shardlift.store.database import StoreError
from shardlift.store.journal import Journal
from shardlift.store.leases import Lease
from shardlift.store.snapshot_requests import RequestState, SnapshotRequest, SnapshotRequests
from shardlift.store.snapshots import SnapshotNote
from shardlift.store.store import Store

_log = structlog.get_logger(__name__)


@dataclass(frozen=True)
class CanarySnapshotChecker:
    """Decides whether the old version can restore a snapshot. It only reads the cluster, so it needs no lease."""

    store: Store
    cluster: Cluster
    engine: Engine

    @property
    def requests(self) -> SnapshotRequests:
        return SnapshotRequests(self.store.database, self.cluster.id)

    async def find_obstacle(self) -> str:
        """Return why the old version could not restore a snapshot, or an empty string. Raises EngineError."""
        nodes = await self.engine.fetch_nodes()
        shards = await self.engine.fetch_shards()
        if (master := await self.engine.fetch_elected_master()) is None:
            raise EngineError("the cluster has no elected master", remedy="try again when it has elected one")
        if unknown := list_unknown_nodes(nodes, master, shards):
            raise UnresponsiveMemberError(unknown)
        periods = (await self.store.load_cluster(self.cluster.id)).upgrade_periods
        return find_canary_snapshot_obstacle(periods, nodes, master, shards)

    async def close_ended_requests(self, task_id: str) -> None:
        """Check the task's snapshots that have ended. One stays open while the cluster does not respond."""
        for request in await self.requests.list_open(task_id):
            if request.state is not RequestState.QUEUED:
                with suppress(EngineError):
                    await self._close_if_ended(request)

    async def fetch_snapshot(self, request: SnapshotRequest) -> ObservedSnapshot | None:
        listed = await self.engine.list_snapshots(request.repository, ())
        return next((snapshot for snapshot in listed if snapshot.name == request.name), None)

    async def _close_if_ended(self, request: SnapshotRequest) -> None:
        snapshot = await self.fetch_snapshot(request)
        closed = replace(request, state=RequestState.CLOSED)
        if snapshot is None:
            if request.state is RequestState.STARTED:  # another client has deleted it
                await self.requests.advance(request, closed)
        elif snapshot.state is not SnapshotState.RUNNING:
            if obstacle := await self.find_obstacle():
                _log.warning("the old version may not restore the snapshot", snapshot=request.name, reason=obstacle)
            unmark = None if obstacle else partial(unmark_canary_snapshot, uuid=snapshot.uuid)
            await self.requests.advance(request, closed, unmark)


@dataclass(frozen=True)
class CanarySnapshotTaker:
    """Takes the requested snapshots for the holder of the cluster lease. It implements `RequestedSnapshots`."""

    starter: SnapshotStarter
    lease: Lease
    cluster: Cluster
    engine: Engine

    @property
    def _checker(self) -> CanarySnapshotChecker:
        return CanarySnapshotChecker(self.starter.store, self.cluster, self.engine)

    @property
    def _requests(self) -> SnapshotRequests:
        return self._checker.requests

    @property
    def _changes(self) -> ChangeSender:
        return ChangeSender.from_journal(Journal(self.starter.store.database, self.lease), self.engine)

    async def advance(self, task_id: str) -> str | None:
        if not (requests := await self._requests.list_open(task_id)):
            return None
        for request in requests:
            if request.state is not RequestState.STARTED:
                await self._start_or_refuse(request)
        await self._checker.close_ended_requests(task_id)
        return next((request.name for request in await self._requests.list_open(task_id)), None)

    async def finish(self, task_id: str, *, cancel: bool = False) -> None:
        await self._checker.close_ended_requests(task_id)
        while requests := await self._requests.list_open(task_id):  # a request may change its state meanwhile
            if cancel:
                await self._cancel_running_snapshots(requests)
            error = BusyError(
                f"the canary of {self.cluster.name} is no longer waiting for approval",
                remedy=advise("`shardlift status {}` shows the next step", self.cluster.name),
            )
            for request in requests:
                refusal = None if request.state is RequestState.STARTED else error.as_dict()
                await self._requests.advance(request, replace(request, state=RequestState.CLOSED, error=refusal))

    async def _start_or_refuse(self, request: SnapshotRequest) -> None:
        """Start the snapshot, or store the error for the client. A snapshot never fails the task."""
        try:
            skipped = await self._start(request)
        except FencedError, StoreError:
            raise
        except ShardliftError as error:
            with suppress(EngineError):  # the next poll decides
                await self._record_error(await self._requests.reload(request), error)
        else:
            await self._record_start(await self._requests.reload(request), skipped)

    async def _record_error(self, request: SnapshotRequest, error: ShardliftError) -> None:
        """Close the request, unless the snapshot has started and only a later read has failed."""
        if request.state is RequestState.SENT and await self._checker.fetch_snapshot(request) is not None:
            await self._record_start(request, (ALL_OBJECTS,))
        elif request.state is not RequestState.CLOSED:
            await self._requests.advance(request, replace(request, state=RequestState.CLOSED, error=error.as_dict()))

    async def _record_start(self, request: SnapshotRequest, skipped: tuple[str, ...]) -> None:
        state = RequestState.STARTED if request.state is RequestState.SENT else request.state  # it may have ended
        await self._requests.advance(request, replace(request, state=state, skipped=skipped))

    async def _start(self, request: SnapshotRequest) -> tuple[str, ...]:
        """Start the snapshot unless an earlier process has. Return the objects that were not saved with it."""
        if request.state is RequestState.SENT:
            await self._changes.settle(format_snapshot_subject(request.name))
            if await self._checker.fetch_snapshot(request) is not None:
                return (ALL_OBJECTS,)

        async def mark_snapshot(repository: str) -> None:
            await self._require_restorable()  # again, because the verification can be slow
            sent = replace(request, state=RequestState.SENT, repository=repository)
            if not await self._requests.advance(request, sent, partial(mark_canary_snapshot, name=request.name)):
                raise BusyError("the request was withdrawn", remedy="try again")

        await self._require_restorable()
        cluster = await self.starter.store.load_cluster(self.cluster.id)  # its snapshot settings may have changed
        note = SnapshotNote(request.description)
        started = await self.starter.start(
            self.lease, cluster, self.engine, request.name, note, indices=request.indices, before_sending=mark_snapshot
        )
        return started.skipped

    async def _require_restorable(self) -> None:
        if obstacle := await self._checker.find_obstacle():
            raise BusyError(
                f"cluster {self.cluster.name} cannot take a snapshot that the old version can restore: {obstacle}",
                field="cluster",
                value=self.cluster.id,
                remedy=advise("`shardlift snapshot list {}` shows the earlier snapshots", self.cluster.name),
            )

    async def _cancel_running_snapshots(self, requests: Sequence[SnapshotRequest]) -> None:
        """Delete the snapshots that are still running. One that cannot be deleted stays marked."""
        for request in requests:
            if request.state is RequestState.QUEUED:
                continue
            with suppress(EngineError):
                snapshot = await self._checker.fetch_snapshot(request)
                if snapshot is not None and snapshot.state is SnapshotState.RUNNING:
                    await self._delete_snapshot(request.repository, request.name)

    async def _delete_snapshot(self, repository: str, name: str) -> None:
        result = SnapshotResult(repository, name, exists=False)
        change = ClusterChange(format_snapshot_subject(name), f"cancel the snapshot {quote_name(name)}", result)
        await self._changes.send(change, partial(self.engine.delete_snapshot, repository, name))
