"""The interface through which a task or a rebuild takes its own snapshots, and those that operators request."""

from collections.abc import Sequence
from typing import Protocol

from shardlift.model.snapshot import RunningSnapshot
from shardlift.model.snapshot_request import SnapshotRequest
from shardlift.store.snapshot_requests import SnapshotRequests


class RequestedSnapshots(Protocol):
    """Takes the requested snapshots under the cluster lease. The error of a snapshot is stored in its request."""

    @property
    def requests(self) -> SnapshotRequests: ...

    async def choose_name(self) -> str:
        """Return an unused name for a snapshot that Shardlift requests itself."""

    async def find_obstacle(self) -> str:
        """Return why the old version could not restore a new snapshot, or an empty string. Raises EngineError."""

    async def verify_repository(self, repository: str) -> str:
        """Return why the repository fails verification, or an empty string. The result disqualifies no snapshot."""

    async def advance(self, owner_id: str) -> str | None:
        """Start the snapshots of a task or job, and check those that have ended. Return an unfinished one's name.

        Raises EngineError if the cluster does not respond to the start of one that no operator has requested.
        """

    async def watch_disks(self, request: SnapshotRequest, running: Sequence[RunningSnapshot]) -> float:
        """Cancel a started snapshot if it is about to fill a disk. Return the seconds until the next call is due."""

    async def cancel_unwatched(self, owner_id: str) -> None:
        """Cancel the snapshots that could fill a data disk, because their owner stops watching."""

    async def finish(self, owner_id: str, *, cancel: bool = False) -> None:
        """Close the requests without waiting, and delete the unfinished and the failed snapshots.

        One that an operator has requested is deleted only with `cancel`, and otherwise stays marked.
        """
