"""The emulator's initial state, saved at startup and restored on reset."""

from dataclasses import dataclass

from shardlift.emulator.fault_requests import get_simulated_clusters
from shardlift.errors import RefusedError
from shardlift.hosts.kinds import get_cluster_type
from shardlift.images.catalog import back_up_added_images, restore_added_images
from shardlift.service.service import Service
from shardlift.store.copying import Rows, dump_rows, restore_rows


@dataclass(frozen=True, slots=True)
class InitialState:
    """A copy of the database (without the audit log), the simulated clusters by ID, and the added images."""

    rows: Rows
    worlds: dict[str, str]
    images: bytes

    @classmethod
    async def from_service(cls, service: Service) -> InitialState:
        simulated = get_simulated_clusters(service.backend)
        assert simulated is not None, "an emulator always has simulated clusters"
        clusters = (await service.list_clusters()).items
        images = back_up_added_images(service.settings.images_path)
        worlds = {
            cluster.id: simulated.dump_cluster(cluster.id) for cluster in clusters if simulated.has_cluster(cluster.id)
        }
        return cls(await dump_rows(service.store.database), worlds, images)

    async def restore(self, service: Service) -> None:
        """Restore the saved state. The caller must ensure that no task runs in the meantime."""
        simulated = get_simulated_clusters(service.backend)
        assert simulated is not None, "an emulator always has simulated clusters"
        for cluster in (await service.list_clusters()).items:
            simulated.delete(cluster.id)
        for text in self.worlds.values():
            simulated.restore(text)
        restore_added_images(service.settings.images_path, self.images)
        await restore_rows(service.store.database, self.rows)


async def require_resettable_emulator(service: Service) -> None:
    """Raise RefusedError if a reset would affect a real cluster or a shared database."""
    real = [cluster.name for cluster in (await service.list_clusters()).items if get_cluster_type(cluster.driver).real]
    if real or service.settings.database_url:
        reason = f"the real cluster {real[0]}" if real else "a shared database"
        raise RefusedError(
            f"this emulator has {reason}, so Shardlift does not reset it", remedy="start an emulator without --home"
        )
