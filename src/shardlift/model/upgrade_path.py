"""Upgrade paths: sequences of upgrades to a target that cannot be reached directly."""

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum

from shardlift.model.cluster import Strategy
from shardlift.model.image import EngineKind, Image, Version
from shardlift.model.policy import Policy
from shardlift.model.wait import Wait


@dataclass(frozen=True, slots=True)
class PlannedHop:
    """A planned upgrade within a path, from `engine` and `version` to `image`.

    `rebuild` lists the indices that the image cannot open. They must be reindexed on the source version first.
    """

    engine: EngineKind
    version: Version
    image: Image
    rebuild: tuple[str, ...] = ()

    @property
    def source(self) -> str:
        """The source release, such as `opensearch:1.3.20`."""
        return f"{self.engine}:{self.version}"


class UpgradePathStatus(StrEnum):
    """The status of an upgrade path.

    It is RUNNING, even while waiting, until its last hop succeeds or it is aborted.
    """

    RUNNING = "RUNNING"
    SUCCESS = "SUCCESS"
    ABORTED = "ABORTED"


@dataclass(frozen=True, slots=True)
class Hop:
    """A stored hop of an upgrade path. `task_id` is None until it starts."""

    image_id: str
    task_id: str | None = None


@dataclass(frozen=True, slots=True)
class UpgradePath:
    """The client-facing view of an UPGRADE job. Each hop becomes a task after the previous one succeeds.

    `waits`: why the next hop has not started, or why the current one failed. None while a task is running.
    `reindex`: indices may be rebuilt between hops.
    `snapshot`: a snapshot is taken before the first hop.
    `paused`: no further hop or index starts until an operator resumes it.
    """

    id: str
    cluster_id: str
    project_id: str
    status: UpgradePathStatus
    hops: tuple[Hop, ...]
    strategy: Strategy | None
    policy: Policy
    created_at: datetime
    ended_at: datetime | None = None
    waits: Wait | None = None
    reindex: bool = False
    snapshot: bool = False
    group_id: str | None = None
    group_size: int = 1
    paused: bool = False

    @property
    def look_at(self) -> datetime | None:
        """The time of the next attempt to start a hop."""
        return self.waits.until if self.waits else None

    @property
    def waiting_for(self) -> str | None:
        """The reason why the upgrade path is waiting, with the commands that can end the wait."""
        return str(self.waits) if self.waits else None

    @property
    def begun(self) -> int:
        """The number of hops that have started."""
        return sum(hop.task_id is not None for hop in self.hops)

    @property
    def task_id(self) -> str | None:
        """The ID of the most recent task, or None if none has started."""
        return self.hops[self.begun - 1].task_id if self.begun else None

    def find_hop_number(self, task_id: str) -> int | None:
        """Return the task's 1-based hop number, or None if it is not part of this path."""
        return next((number for number, hop in enumerate(self.hops, 1) if hop.task_id == task_id), None)
