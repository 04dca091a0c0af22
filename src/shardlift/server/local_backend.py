"""The real backend: engines on this machine."""

from __future__ import annotations

from shardlift.engine.protocol import Engine
from shardlift.engine.rest import open_engine
from shardlift.execution.backend import Backend
from shardlift.hosts.protocol import Owner
from shardlift.images.catalogue import Catalogue
from shardlift.model import Cluster, Image


class LocalBackend(Backend):
    """Real engines on this machine."""

    def __init__(self, catalogue: Catalogue, driver: Owner) -> None:
        self._catalogue = catalogue
        self._driver = driver

    def engine(self, cluster: Cluster) -> Engine:
        return open_engine(cluster.nodes)

    def driver(self, name: str) -> Owner:
        del name
        return self._driver

    def images(self) -> tuple[Image, ...]:
        return self._catalogue.all()

    def image(self, ref: str) -> Image:
        return self._catalogue.find(ref)
