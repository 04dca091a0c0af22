"""Detection of whether any process is running a cluster's tasks, which stay RUNNING after their process exits."""

from __future__ import annotations

from shardlift.model import Cluster


class Attendance:
    """The default detector for servers and workers, which always reports a runner because they run all tasks."""

    async def is_attended(self, cluster: Cluster) -> bool:
        del cluster
        return True
