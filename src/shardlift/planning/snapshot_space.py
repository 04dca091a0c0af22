"""The disk space that a snapshot needs in a file system repository, and the space that it may use.

The engine copies only the files that the repository lacks, and does not say beforehand which those are. So only a lower
bound can refuse a snapshot, and only an upper bound can spare it from being watched.
"""

from collections.abc import Collection, Mapping

from shardlift.messages.formatting import format_names, format_size
from shardlift.messages.quoting import quote_name
from shardlift.model import ClusterSettings, Observation, is_disk_threshold_enabled
from shardlift.model.disk import get_high_watermark_headroom
from shardlift.model.observation import Disk
from shardlift.model.repository_storage import Place, RepositoryStorage

MORE_SPACE = "free up disk space, or choose a repository on other storage with --repository NAME"
_RESERVE_SHARE = 0.02
_RESERVE_MAX_BYTES = 2**30


def measure_room_bytes(disk: Disk, settings: ClusterSettings | None) -> int:
    """Return how much may still be written to a disk. For a data disk, pass `settings` for its high watermark."""
    reserve = min(int(_RESERVE_SHARE * disk.total_bytes), _RESERVE_MAX_BYTES)
    if settings is not None and is_disk_threshold_enabled(settings):
        reserve = max(reserve, get_high_watermark_headroom(settings, disk.total_bytes) or 0)
    return disk.available_bytes - reserve


def sum_primary_bytes(observation: Observation, indices: Collection[str]) -> int:
    """Return the size of these indices. A snapshot copies no files of a mounted index."""
    copied = {index.name for index in observation.indices if not index.is_searchable_snapshot}.intersection(indices)
    return sum(copy.size_bytes or 0 for copy in observation.shards if copy.primary and copy.index in copied)


def sum_rollback_bytes(observation: Observation, places: Mapping[str, Place]) -> int:
    """Return the size to which rollback data can grow on the repository's disk."""
    nodes = (name for name, place in places.items() if place.is_on_data_disk)
    return sum(copy.size_bytes or 0 for name in nodes for copy in observation.get_node_copies(name))


def find_space_problem(
    observation: Observation,
    repository: str,
    storage: RepositoryStorage,
    *,
    indices: Collection[str] | None = None,
    saves_rollback_data: bool = False,
) -> str:
    """Return why a snapshot of these indices, or of all, cannot fit. Return an empty string if it may."""
    if not storage.places:
        return ""
    names = {index.name for index in observation.indices} if indices is None else set(indices)
    needed = 0 if storage.saved_indices is None else sum_primary_bytes(observation, names - storage.saved_indices)
    rollback = sum_rollback_bytes(observation, storage.places) if saves_rollback_data else 0
    rooms = {
        name: measure_room_bytes(place.disk, observation.settings if place.is_on_data_disk else None)
        for name, place in storage.places.items()
    }
    if needed + rollback <= (room := min(rooms.values())):
        return ""
    place = storage.places[min(rooms, key=rooms.__getitem__)]
    sizes = [f"the snapshot must copy at least {format_size(needed)}"] if needed else []
    sizes += [f"the rollback data can grow to {format_size(rollback)}"] if rollback else []
    has = f"has room for {format_size(room)}" if room > 0 else "has no room"
    where = f"{has} at {quote_name(place.path)}"
    if place.is_on_data_disk:
        nodes = format_names([quote_name(name) for name, other in storage.places.items() if other.is_on_data_disk])
        where = f"is on the data disk of {nodes}, which {has} below the high watermark"
    free = f"{format_size(place.disk.available_bytes)} of {format_size(place.disk.total_bytes)} are free"
    return "; ".join((f"repository {quote_name(repository)} {where} ({free})", *sizes))
