"""Detection of whether any process is executing a cluster's tasks.

The task status does not show this, because a task stays RUNNING after its process exits.
"""

from shardlift.model import Cluster


class RunnerDetector:
    """The default detector, which always reports that a process is executing the cluster's tasks.

    Servers and workers use it, because they execute all tasks themselves.
    """

    async def has_runner(self, cluster: Cluster) -> bool:
        del cluster
        return True
