"""Detection of whether any process is running a cluster's tasks, which stay RUNNING after their process exits."""

from __future__ import annotations

from shardlift.model import Cluster


class RunnerDetector:
    """The default detector for servers and workers, which always reports a runner because they run all tasks."""

    async def has_runner(self, cluster: Cluster) -> bool:
        del cluster
        return True
