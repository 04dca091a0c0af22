"""What the hosts keep after an upgrade with a downtime, so that all nodes can return to their old version."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from shardlift.model.image import Version


@dataclass(frozen=True, slots=True)
class Kept:
    """The files that the upgrade `task_id` has kept on each host, until `task finalize` or a rollback frees them.

    `image_id`, `release`: what the nodes ran before, the latter as `engine:version`. `since`: when the first node
    stopped. A rollback loses all writes after that. `size_bytes`: the kept data of all nodes. It takes no space at
    first, and up to so much as the engine merges its segments.
    """

    task_id: str
    image_id: str
    release: str
    since: datetime
    size_bytes: int = 0

    @property
    def version(self) -> Version:
        return Version.parse(self.release.partition(":")[2])
