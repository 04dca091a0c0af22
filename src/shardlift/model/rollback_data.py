"""The rollback data that hosts keep after an upgrade with a full-cluster restart."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from shardlift.model.image import Version


@dataclass(frozen=True, slots=True)
class RollbackData:
    """The rollback data saved on each host by the upgrade `task_id`, until `task finalize` or a rollback frees it.

    `image_id`, `release`: the previous image, the latter as `engine:version`.
    `since`: when the first node stopped. A rollback loses all later writes.
    `size_bytes`: the total for all nodes. The data uses no extra space at first, and grows to at most this size as the
    engine merges segments.
    """

    task_id: str
    image_id: str
    release: str
    since: datetime
    size_bytes: int = 0

    @property
    def version(self) -> Version:
        return Version.parse(self.release.partition(":")[2])
