"""The names of an upgrade path's snapshots.

A name follows from the job, the hop and the stage. After a crash, the job therefore finds the snapshot that it has
started, and takes no second one.
"""

from enum import Enum, auto

from shardlift.model.job import Job

_FIRST_HOP_MAX = 5
_PER_STAGE_MAX = 3  # a path must not fill the repository while it is blocked, or while clients keep creating indices


class SnapshotStage(Enum):
    """The occasion for a snapshot before a hop, in the order in which they occur.

    REBUILD: old indices are about to be replaced.
    HOP: the hop is about to start.
    NEW_INDICES: the hop needs every index in a snapshot, and clients have created one since.
    """

    REBUILD = auto()
    HOP = auto()
    NEW_INDICES = auto()


def list_snapshot_names(job: Job, hop: int, stage: SnapshotStage) -> tuple[str, ...]:
    """Return the name of a stage's snapshot, followed by the names of those that may replace it.

    `hop` starts at 1. The job's very first snapshot is `before-ID`, whichever stage takes it.
    """
    first = _get_first_name(job.id)
    if stage is SnapshotStage.REBUILD:
        return list_rebuild_snapshot_names(job.id, hop)
    if stage is SnapshotStage.HOP and hop == 1:
        later = _number_names(first, 2, _FIRST_HOP_MAX)
        return later if job.results else (first, *later)
    return _number_names(f"{first}-hop{hop}", 1, _PER_STAGE_MAX)


def list_rebuild_snapshot_names(job_id: str, hop: int) -> tuple[str, ...]:
    first = _get_first_name(job_id)
    stem = f"{first}-rebuild" if hop == 1 else f"{first}-hop{hop}-rebuild"
    return first if hop == 1 else stem, *_number_names(stem, 2, _PER_STAGE_MAX)


def _get_first_name(job_id: str) -> str:
    return f"before-{job_id[:8]}"


def _number_names(stem: str, start: int, end: int) -> tuple[str, ...]:
    return tuple(f"{stem}-{number}" for number in range(start, end + 1))
