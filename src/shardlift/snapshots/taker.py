"""Takes the snapshots of tasks and rebuilds. See docs/dev/decisions/task-snapshots.md.

Each one is stored as a request, and the holder of the cluster lease starts it. During an upgrade, the snapshot is
marked before it is sent, and only a check after its end removes the mark.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from http import HTTPStatus
from itertools import count

import structlog

from shardlift.engine.protocol import Engine
from shardlift.errors import BusyError, EngineError, FencedError, RefusedError, ShardliftError, UnresponsiveMemberError
from shardlift.execution.changes import ChangeSender
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, ObservedSnapshot, SnapshotState
from shardlift.model.backups import REPOSITORY
from shardlift.model.changes import ClusterChange, SnapshotResult, format_snapshot_subject
from shardlift.model.snapshot import RunningSnapshot
from shardlift.model.snapshot_request import Occasion, RequestState, SnapshotRequest
from shardlift.model.upgrade_periods import list_current_versions, mark_canary_snapshot, unmark_canary_snapshot
from shardlift.planning.snapshots import find_canary_snapshot_obstacle, list_unknown_nodes
from shardlift.snapshots.background_watch import UNWATCHED
from shardlift.snapshots.disk_watch import NoSpaceError, SnapshotDiskWatch
from shardlift.snapshots.leftovers import delete_leftovers, explain_incomplete_snapshot, explain_vanished_snapshot
from shardlift.snapshots.repository import resolve_repository
from shardlift.snapshots.repository_verification import RepositoryVerifier
from shardlift.snapshots.starter import SnapshotOrder, SnapshotStarter
from shardlift.store.database import StoreError
from shardlift.store.journal import Journal
from shardlift.store.leases import Lease
from shardlift.store.snapshot_requests import SnapshotRequests
from shardlift.store.snapshots import SnapshotNote
from shardlift.store.store import Store

# The others are also useful in a partly upgraded cluster, as a backup for the new version.
_ONLY_FOR_OLD_VERSION = {Occasion.OPERATOR, Occasion.REFRESH}

_MORE_SPACE = "free up disk space, or register the repository on other storage"  # a retry takes no --repository

_log = structlog.get_logger(__name__)


@dataclass(frozen=True)
class SnapshotChecker:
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
        periods = (await self.store.load_cluster(self.cluster.id)).upgrade_periods
        if len(list_current_versions(periods, nodes)) == 1:
            return ""
        shards = await self.engine.fetch_shards()
        if (master := await self.engine.fetch_elected_master()) is None:
            raise EngineError("the cluster has no elected master", remedy="try again when it has elected one")
        if unknown := list_unknown_nodes(nodes, master, shards):
            raise UnresponsiveMemberError(unknown)
        return find_canary_snapshot_obstacle(periods, nodes, master, shards)

    async def close_ended_requests(self, owner_id: str) -> None:
        """Check the snapshots of a task or job that have ended. One stays open while the cluster does not respond."""
        for request in await self.requests.list_open(owner_id):
            if request.state is not RequestState.QUEUED:
                with suppress(EngineError):
                    await self._close_if_ended(request)

    async def fetch_snapshot(self, request: SnapshotRequest) -> ObservedSnapshot | None:
        return (await self.engine.fetch_snapshots(request.repository, [request.name], indices=False)).get(request.name)

    async def _close_if_ended(self, request: SnapshotRequest) -> None:
        snapshot = await self.fetch_snapshot(request)
        if snapshot is None:
            if request.state is RequestState.STARTED:
                problem = await explain_vanished_snapshot(self.engine, request.name)
                await self.requests.advance(request, _close(request, problem))
            return
        if snapshot.state is SnapshotState.RUNNING or request.state is RequestState.SENT:
            return  # the holder of the lease records its start first
        if snapshot.state is not SnapshotState.SUCCESS:
            await self.requests.advance(
                request, _close(request, await explain_incomplete_snapshot(self.engine, snapshot))
            )
            return
        if obstacle := await self.find_obstacle():
            _log.warning("the old version may not restore the snapshot", snapshot=request.name, reason=obstacle)
        unmark = None if obstacle else partial(unmark_canary_snapshot, uuid=snapshot.uuid)
        await self.requests.advance(request, _record_result(request, snapshot, obstacle), unmark)


def _record_result(request: SnapshotRequest, snapshot: ObservedSnapshot, obstacle: str) -> SnapshotRequest:
    if obstacle and request.occasion in _ONLY_FOR_OLD_VERSION:
        return _close(request, f"the old version may not restore it, because {obstacle}")
    closed = replace(request, state=RequestState.CLOSED, error=None)
    if request.indices or snapshot.started_at is None or snapshot.ended_at is None:
        return closed
    duration_s = max((snapshot.ended_at - snapshot.started_at).total_seconds(), 0)
    return replace(closed, duration_s=duration_s, uuid="" if obstacle else snapshot.uuid)


def _close(request: SnapshotRequest, problem: str) -> SnapshotRequest:
    """Close the request of a snapshot that has started, but is no backup. An operator sees that in the listing."""
    error = request.error or ShardliftError(problem, remedy="fix the cause").as_dict()
    return replace(request, state=RequestState.CLOSED, error=None if request.occasion is Occasion.OPERATOR else error)


def _is_temporary(error: ShardliftError) -> bool:
    """Return whether the cluster is unreachable, or busy with another snapshot or a deletion."""
    statuses = {None, HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE}
    return isinstance(error, BusyError) or (isinstance(error, EngineError) and error.status in statuses)


@dataclass(frozen=True)
class SnapshotTaker:
    """Takes the requested snapshots for the holder of the cluster lease. It implements `RequestedSnapshots`."""

    starter: SnapshotStarter
    lease: Lease
    cluster: Cluster
    engine: Engine
    _watches: dict[str, SnapshotDiskWatch] = field(default_factory=dict)

    @property
    def _checker(self) -> SnapshotChecker:
        return SnapshotChecker(self.starter.store, self.cluster, self.engine)

    @property
    def requests(self) -> SnapshotRequests:
        return self._checker.requests

    @property
    def _changes(self) -> ChangeSender:
        return ChangeSender.from_journal(Journal(self.starter.store.database, self.lease), self.engine)

    async def choose_name(self) -> str:
        stem = f"before-{self.starter.clock.now():%Y%m%d-%H%M%S}"
        taken = await self.starter.snapshot_store.load_snapshot_metadata(self.cluster.id)
        names = (stem if number == 1 else f"{stem}-{number}" for number in count(1))
        return next(name for name in names if name not in taken)

    async def find_obstacle(self) -> str:
        return await self._checker.find_obstacle()

    async def verify_repository(self, repository: str) -> str:
        verifier = RepositoryVerifier(self.starter.snapshot_store, self.starter.clock, self.cluster, self.engine)
        return await verifier.verify_on_new_version(repository)

    async def advance(self, owner_id: str) -> str | None:
        if not (requests := await self.requests.list_open(owner_id)):
            return None
        for request in requests:
            if request.state is not RequestState.STARTED:
                await self._start_or_refuse(request)
        await self._checker.close_ended_requests(owner_id)
        return next((request.name for request in await self.requests.list_open(owner_id)), None)

    async def watch_disks(self, request: SnapshotRequest, running: Sequence[RunningSnapshot]) -> float:
        if request.error is not None:  # a crash or a busy master has interrupted the cancellation
            await self._cancel(request)
            return 0
        if (watch := self._watches.get(request.id)) is None:
            hosts = self.starter.backend.get_cluster_driver(self.cluster)
            saves = await self._saves_rollback_data(request)
            watch = await SnapshotDiskWatch.open(
                self.engine, hosts, self.cluster, request.repository, saves_rollback_data=saves, running=request.name
            )
            self._watches[request.id] = watch
        copied = next((entry.done_bytes for entry in running if entry.name == request.name), 0)
        if danger := await watch.find_danger(copied):
            await self._cancel_for(request, danger)
            return 0
        return watch.pause_s

    async def cancel_unwatched(self, owner_id: str) -> None:
        if any(watch.is_data_disk_at_risk for watch in self._watches.values()) and self.lease.is_held():
            for request in await self.requests.list_open(owner_id):
                if (watch := self._watches.get(request.id)) and watch.is_data_disk_at_risk:
                    await self._cancel_for(request, UNWATCHED)

    async def _cancel_for(self, request: SnapshotRequest, reason: str) -> None:
        """Store the reason first, because whoever finds the snapshot gone closes its request."""
        doomed = replace(request, error=ShardliftError(reason, remedy=_MORE_SPACE).as_dict())
        if request.state is RequestState.STARTED and await self.requests.advance(request, doomed):
            await self._cancel(doomed)

    async def _cancel(self, request: SnapshotRequest) -> None:
        snapshot = await self._checker.fetch_snapshot(request)
        if snapshot is not None and snapshot.state is SnapshotState.SUCCESS:  # it has fitted after all
            await self.requests.advance(request, replace(request, error=None))
            await self._checker.close_ended_requests(request.task_id or request.job_id or "")
            return
        if snapshot is not None and snapshot.state is SnapshotState.RUNNING:
            await self._delete_snapshot(request.repository, request.name)
        await self._delete_leftovers(request)
        await self.requests.advance(request, replace(request, state=RequestState.CLOSED))

    async def finish(self, owner_id: str, *, cancel: bool = False) -> None:
        await self._checker.close_ended_requests(owner_id)
        while requests := await self.requests.list_open(owner_id):  # a request may change its state meanwhile
            await self._cancel_running_snapshots(
                [request for request in requests if cancel or request.occasion is not Occasion.OPERATOR]
            )
            error = BusyError(
                f"the canary of {self.cluster.name} is no longer waiting for approval",
                remedy=advise("`shardlift status {}` shows the next step", self.cluster.name),
            )
            for request in requests:
                has_client = request.occasion is Occasion.OPERATOR and request.state is not RequestState.STARTED
                closed = replace(request, state=RequestState.CLOSED, error=error.as_dict() if has_client else None)
                await self.requests.advance(request, closed)
        own = (
            request for request in await self.requests.list_all(owner_id) if request.occasion is not Occasion.OPERATOR
        )
        if failed := [request for request in own if not request.is_complete]:
            sent = await self.starter.snapshot_store.load_snapshot_metadata(self.cluster.id)
            for request in failed:
                if request.name in sent:
                    await self._delete_leftovers(request)

    async def _delete_leftovers(self, request: SnapshotRequest) -> None:
        delete = partial(self._delete_snapshot, request.repository, request.name)
        await delete_leftovers(self.cluster, self.engine, request.repository, request.name, delete)

    async def _saves_rollback_data(self, request: SnapshotRequest) -> bool:
        return (
            request.task_id is not None and (await self.starter.store.load_task(request.task_id)).plan.keeps is not None
        )

    async def _start_or_refuse(self, request: SnapshotRequest) -> None:
        """Start the snapshot, or store the error for whoever has requested it."""
        try:
            skipped = await self._start(request)
        except FencedError, StoreError:
            raise
        except ShardliftError as error:
            with suppress(EngineError):  # the next poll decides
                await self._record_error(await self.requests.reload(request), error)
            if request.occasion is not Occasion.OPERATOR and isinstance(error, EngineError) and error.status is None:
                raise  # the owner handles an unreachable cluster as in any other step
        else:
            await self._record_start(await self.requests.reload(request), skipped)

    async def _record_error(self, request: SnapshotRequest, error: ShardliftError) -> None:
        """Close the request, unless the snapshot has started, or no operator waits and another attempt may work."""
        if request.state is RequestState.SENT and (started := await self._checker.fetch_snapshot(request)):
            await self._record_start(request, await self.starter.record_start(self.cluster, started))
        elif request.state is not RequestState.CLOSED:
            if isinstance(error, NoSpaceError) and request.occasion is not Occasion.OPERATOR:
                error.remedy = _MORE_SPACE
            can_wait = request.occasion is not Occasion.OPERATOR and _is_temporary(error)
            state = request.state if can_wait else RequestState.CLOSED
            await self.requests.advance(request, replace(request, state=state, error=error.as_dict()))

    async def _record_start(self, request: SnapshotRequest, skipped: tuple[str, ...]) -> None:
        started = replace(request, skipped=skipped)
        if request.state is RequestState.SENT:  # otherwise, it has ended already
            started = replace(started, state=RequestState.STARTED, error=None)
        await self.requests.advance(request, started)

    async def _start(self, request: SnapshotRequest) -> tuple[str, ...]:
        """Start the snapshot unless an earlier process has. Return the objects that were not saved with it."""
        if request.state is RequestState.SENT:
            await self._changes.settle(format_snapshot_subject(request.name))
            if started := await self._checker.fetch_snapshot(request):
                return await self.starter.record_start(self.cluster, started)

        async def mark_snapshot() -> None:
            await self._require_restorable(request)  # again, because the verification can be slow
            sent = replace(request, state=RequestState.SENT, repository=repository)
            if not await self.requests.advance(request, sent, partial(mark_canary_snapshot, name=request.name)):
                raise BusyError("the request was withdrawn", remedy="try again")

        await self._require_restorable(request)
        cluster = await self.starter.store.load_cluster(self.cluster.id)  # its snapshot settings may have changed
        repository = await resolve_repository(cluster, self.engine, default=request.repository or REPOSITORY)
        is_safeguard = request.occasion is not Occasion.OPERATOR
        note = SnapshotNote(request.description)
        order = SnapshotOrder(repository, request.name, note, request.indices, is_safeguard=is_safeguard)
        order = replace(order, saves_rollback_data=await self._saves_rollback_data(request))
        snapshot, self._watches[request.id] = await self.starter.start(
            self.lease, cluster, self.engine, order, mark_snapshot
        )
        return snapshot.skipped

    async def _require_restorable(self, request: SnapshotRequest) -> None:
        if request.occasion not in _ONLY_FOR_OLD_VERSION or not (obstacle := await self._checker.find_obstacle()):
            return
        message = f"cluster {self.cluster.name} cannot take a snapshot that the old version can restore: {obstacle}"
        remedy = advise("`shardlift snapshot list {}` shows the earlier snapshots", self.cluster.name)
        if request.occasion is Occasion.OPERATOR:
            raise BusyError(message, field="cluster", value=self.cluster.id, remedy=remedy)
        raise RefusedError(message, remedy=remedy)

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
