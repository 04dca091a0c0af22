"""The events in a task's history. Each is stored once, when it happens, and never changes."""

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum, auto

from shardlift.model.interruption import Interruption


class EventKind(StrEnum):
    """What has happened. A task that is retried after STOPPED has further events.

    INTERRUPTED: a sub-step has failed, or a wait between nodes has started.
    WAIT_ENDED: such a wait is over.
    REJECTED: the running task has ended, because its canary was rejected.
    """

    NODE_STARTED = auto()
    NODE_DONE = auto()
    INTERRUPTED = auto()
    WAIT_ENDED = auto()
    SUCCEEDED = auto()
    STOPPED = auto()
    REJECTED = auto()


@dataclass(frozen=True, slots=True)
class TaskEvent:
    """An event, with the node or the interruption that it concerns."""

    kind: EventKind
    at: datetime
    node: str | None = None
    interruption: Interruption | None = None
