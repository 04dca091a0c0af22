"""Whether any process is running a cluster's tasks. A task stays RUNNING after its process has ended."""

from __future__ import annotations

from shardlift.model import Cluster


class Attendance:
    """The view of a server or a worker, which runs all tasks itself."""

    async def is_attended(self, cluster: Cluster) -> bool:
        del cluster
        return True
