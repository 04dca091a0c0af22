"""The requests of the `route` commands, for trials and tests."""

from shardlift.model import Cluster, UpgradePath
from shardlift.model.requests import Control
from shardlift.service.service import Service


async def control_path(service: Service, control: Control, cluster: Cluster) -> UpgradePath:
    """Apply a control to the cluster's latest upgrade path, and return that."""
    await service.control(control, (await service.upgrade_paths.load_latest(cluster)).id)
    return await service.upgrade_paths.load_latest(cluster)
