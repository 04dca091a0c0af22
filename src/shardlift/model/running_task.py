"""What other requests need to know about the task that keeps a cluster busy."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class RunningTask:
    """A cluster's running task.

    `is_ending`: an operator has aborted it, or rejected its canary.
    `has_waiting_canary`: its canary has joined, and no operator has decided on it. The task may also be paused.
    """

    id: str
    is_paused: bool = False
    is_ending: bool = False
    has_waiting_canary: bool = False
