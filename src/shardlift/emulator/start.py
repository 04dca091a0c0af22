"""The emulator's initial state, saved at startup and restored on reset."""

from __future__ import annotations

from dataclasses import dataclass

from shardlift.emulator.fault_requests import simulated_clusters
from shardlift.errors import RefusedError
from shardlift.hosts.kinds import kind_of
from shardlift.images.catalogue import added_images, restore_added
from shardlift.service.service import Service
from shardlift.store.copying import Rows, put_back, rows_now


@dataclass(frozen=True, slots=True)
class Start:
    """A copy of the database (without the audit log), the simulated clusters by ID, and the added images."""

    rows: Rows
    worlds: dict[str, str]
    images: bytes

    @classmethod
    async def of(cls, service: Service) -> Start:
        simulated = simulated_clusters(service.backend)
        assert simulated is not None, "an emulator has them"
        clusters = (await service.clusters()).items
        images = added_images(service.settings.images_path)
        worlds = {one.id: simulated.saved(one.id) for one in clusters if simulated.has(one.id)}
        return cls(await rows_now(service.store.database), worlds, images)

    async def restore(self, service: Service) -> None:
        """Restore the saved state. The caller must ensure that no task runs in the meantime."""
        simulated = simulated_clusters(service.backend)
        assert simulated is not None, "an emulator has them"
        for cluster in (await service.clusters()).items:
            simulated.delete(cluster.id)
        for text in self.worlds.values():
            simulated.restore(text)
        restore_added(service.settings.images_path, self.images)
        await put_back(service.store.database, self.rows)


async def require_simulated(service: Service) -> None:
    """Raise RefusedError if a reset would affect a real cluster or a shared database."""
    real = [one.name for one in (await service.clusters()).items if kind_of(one.driver).real]
    if real or service.settings.database_url:
        has = f"the real cluster {real[0]}" if real else "a shared database"
        raise RefusedError(
            f"this emulator has {has}, so Shardlift does not reset it", remedy="start an emulator without --home"
        )
