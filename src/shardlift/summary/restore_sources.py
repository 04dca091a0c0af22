"""Loading of the snapshot and the repository definition behind each way back."""

from collections.abc import Sequence

from shardlift.hosts.kinds import get_cluster_type
from shardlift.model.cluster_origin import ClusterOrigin
from shardlift.model.snapshot_request import SnapshotRequest
from shardlift.planning.advice.way_back import RestoreSource
from shardlift.planning.restore_points import RestorePoint, SnapshotInventory
from shardlift.polling.monitor import STALE_S
from shardlift.service.service import Service
from shardlift.snapshots.origin import read_origin
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.state_loader import SNAPSHOTS_TIMEOUT_S


async def load_restore_source(
    service: Service,
    state: ClusterState,
    point: RestorePoint,
    requests: Sequence[SnapshotRequest],
    inventory: SnapshotInventory | None,
) -> RestoreSource:
    """Choose one of the point's snapshots: the newest that the upgrade has taken of everything, or else the newest.

    Its origin is the one that was saved with it. Only without that, the cluster is queried.
    """
    own = {request.name: request for request in requests if request.uuid}
    name = next((name for name in point.snapshots if name in own), point.snapshots[0])
    others = [other for other in point.snapshots if other != name]
    observed = inventory.snapshots if inventory else ()
    listed = next((entry for entry in observed if entry.name == name and entry.repository in point.repositories), None)
    is_simulated = not get_cluster_type(state.cluster.driver).real
    if is_simulated or (known := own.get(name) or listed) is None:
        return RestoreSource(name, others=others, is_simulated=is_simulated)

    async def load_saved(_last: ClusterOrigin | None) -> ClusterOrigin | None:
        return await service.snapshots.load_origin(state.cluster, known.uuid)

    saved = await service.monitor.fetch_cached(("origin", known.uuid), load_saved, STALE_S / 2, SNAPSHOTS_TIMEOUT_S)
    if saved is not None and known.repository in saved.repositories:
        return RestoreSource(name, known.repository, saved, is_own=True, others=others)
    current = await _fetch_current_origin(service, state, inventory) if inventory else None
    return RestoreSource(name, (listed or known).repository, current, name in own, others)


async def _fetch_current_origin(
    service: Service, state: ClusterState, inventory: SnapshotInventory
) -> ClusterOrigin | None:
    async def fetch(_last: ClusterOrigin | None) -> ClusterOrigin:
        async with service.backend.open_engine(state.cluster) as engine:
            return await read_origin(engine, inventory.indices)

    return await service.monitor.fetch_cached(("origin", state.cluster.id), fetch, STALE_S / 2, SNAPSHOTS_TIMEOUT_S)
