"""The interface through which a task takes the snapshots that operators request while its canary waits."""

from typing import Protocol


class RequestedSnapshots(Protocol):
    """Takes the requested snapshots under the task's lease. An error of a snapshot goes to its client."""

    async def advance(self, task_id: str) -> str | None:
        """Start the requested snapshots, and check those that have ended. Return the name of an unfinished one."""

    async def finish(self, task_id: str, *, cancel: bool = False) -> None:
        """Close the requests without waiting. An unfinished snapshot stays marked, or is deleted with `cancel`."""
