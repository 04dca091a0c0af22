"""The client's side of a snapshot while a canary waits: it stores the request, and waits for the answer."""

import uuid
from dataclasses import dataclass

from shardlift.engine.protocol import Engine
from shardlift.errors import BusyError, EngineError, ShardliftError, deserialize_error
from shardlift.messages.remedy import advise
from shardlift.model import Cluster
from shardlift.model.snapshot_request import RequestState, SnapshotRequest
from shardlift.snapshots.starter import SnapshotStarter
from shardlift.snapshots.taker import SnapshotTaker
from shardlift.store.cluster_status import require_not_busy
from shardlift.store.leases import Leases
from shardlift.store.snapshot_requests import SnapshotRequests
from shardlift.timing.deadlines import Deadline

_ANSWER_TIMEOUT_S = 90.0  # a dead holder's lease must expire, and the verification can take 20 s
_POLL_INTERVAL_S = 0.5


@dataclass(frozen=True)
class CanarySnapshotRequester:
    """Requests a snapshot from the holder of the cluster lease, or becomes that holder if there is none."""

    starter: SnapshotStarter
    leases: Leases
    cluster: Cluster
    engine: Engine

    @property
    def _requests(self) -> SnapshotRequests:
        return SnapshotRequests(self.starter.store.database, self.cluster.id)

    async def start(self, task_id: str, name: str, description: str, indices: str) -> tuple[str, ...]:
        """Return once the snapshot has started, with the objects that were not saved. Raises the holder's error."""
        clock = self.starter.clock
        request = SnapshotRequest(task_id, uuid.uuid4().hex, clock.now(), name, description, indices)
        if not await self._requests.add_for_operator(request):
            require_not_busy(await self.starter.store.load_cluster(self.cluster.id))
            raise BusyError(f"the task of cluster {self.cluster.name} has just ended", remedy="try again")
        deadline = Deadline(_ANSWER_TIMEOUT_S, clock.elapsed_s)
        while True:  # bounded by the deadline
            await self._advance_if_unattended(task_id)
            request = await self._requests.reload(request)
            if request.state in {RequestState.STARTED, RequestState.CLOSED}:
                break
            if deadline.has_expired():
                raise await self._give_up(request)
            await clock.sleep(_POLL_INTERVAL_S)
        if request.error is None:
            return request.skipped
        error = deserialize_error(request.error)
        if error.code == EngineError.code:
            raise EngineError(error.message, remedy=error.remedy, problem=error.connection_problem)
        raise error

    async def _advance_if_unattended(self, task_id: str) -> None:
        async with self.leases.hold_if_free(self.cluster.id) as lease:
            if lease is not None:
                await SnapshotTaker(self.starter, lease, self.cluster, self.engine).advance(task_id)

    async def _give_up(self, request: SnapshotRequest) -> ShardliftError:
        name = self.cluster.name
        message = f"the process that runs the task has not started the snapshot within {_ANSWER_TIMEOUT_S:.0f} s"
        if await self._requests.withdraw(request):
            remedy = "try again; if it fails again, check the log of that process"
            return BusyError(message, field="cluster", value=self.cluster.id, remedy=remedy)
        return EngineError(
            f"{message}, but may still do so",
            remedy=advise("try again unless `shardlift snapshot list {}` shows {}", name, request.name),
        )
