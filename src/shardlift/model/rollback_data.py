"""The rollback data that hosts keep after an upgrade with a full-cluster restart."""

from dataclasses import dataclass
from datetime import datetime

from shardlift.model.image import Version


@dataclass(frozen=True, slots=True)
class RollbackData:
    """The rollback data that an upgrade saved on each host.

    The data is kept until `task finalize` or a rollback frees it.

    `task_id`: the ID of the upgrade task.
    `image_id`: the ID of the previous image.
    `release`: the previous release, as `engine:version`.
    `since`: the time at which the first node stopped. A rollback loses all later writes.
    `size_bytes`: the total size for all nodes. The data uses no extra space at first, and grows to at most this size as
    the engine merges segments.
    """

    task_id: str
    image_id: str
    release: str
    since: datetime
    size_bytes: int = 0

    @property
    def version(self) -> Version:
        return Version.parse(self.release.partition(":")[2])
