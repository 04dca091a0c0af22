"""The backend of adopted clusters: REST API and hosts, with the logins that the database keeps encrypted."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import NoReturn

from shardlift.engine.rest import RestEngine, open_adopted
from shardlift.errors import DriverError, EngineError, UsageError
from shardlift.execution.backend import Backend
from shardlift.hosts.kinds import kind_of
from shardlift.hosts.reached import ReachedHosts
from shardlift.hosts.remote import RemoteHosts
from shardlift.hosts.unreached import UnreachedHosts
from shardlift.images.catalogue import Catalogue
from shardlift.images.store import ImageStore
from shardlift.model import Access, Cluster, Image
from shardlift.model.values.releases import release
from shardlift.printed import command
from shardlift.releases.plain import host_release
from shardlift.settings import Settings
from shardlift.store.codec import from_json, to_json
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import access_row


class AdoptedBackend(Backend):
    """Clusters that somebody else has created."""

    def __init__(self, catalogue: Catalogue, encryption: Encryption, settings: Settings) -> None:
        self._catalogue = catalogue
        self._encryption = encryption
        self._settings = settings
        self._images = ImageStore(settings.images_path)
        self._reached: dict[tuple[str | None, str | None], ReachedHosts] = {}

    def engine(self, cluster: Cluster) -> RestEngine:
        return open_adopted(cluster.nodes, self._access(cluster))

    def hosts(self, cluster: Cluster) -> UnreachedHosts | RemoteHosts:
        """Raises DriverError if this server is not in the network of the hosts."""
        if self._settings.database_url and kind_of(cluster.driver).sited and cluster.site != self._settings.site:
            raise DriverError(
                f"this server does not work on cluster {cluster.name}, because its SHARDLIFT_SITE is "
                f"{self._settings.site!r}",
                remedy=f"run the command on a server whose SHARDLIFT_SITE is {cluster.site!r}",
            )
        login = self._access(cluster).ssh
        if login is None:
            return UnreachedHosts(lambda: self.engine(cluster))
        key = login.user, login.sudo_password
        if key not in self._reached:  # clusters with the same login share the connections
            self._reached[key] = ReachedHosts(login, self._settings)
        return RemoteHosts(cluster.nodes, login.units, self._reached[key].agent, self._catalogue, self._images)

    def relocated(self, cluster: Cluster, name: str, address: str, host: str) -> Cluster:
        """The login has the URL of each node, too. The host that the node takes is no spare host any more."""
        access, old = self._access(cluster), cluster.node(name)
        shown = f"[{address}]" if ":" in address else address
        url = f"{old.url.partition('://')[0]}://{shown}:{old.http_port}"
        moved = super().relocated(cluster, name, address, host)
        nodes = tuple(replace(node, rest_url=url) if node.name == name else node for node in moved.nodes)
        urls = dict.fromkeys(url if known == old.url else known for known in access.urls)
        left = {one: zone for one, zone in access.spare_hosts.items() if one not in {host, address}}
        return replace(
            moved, nodes=nodes, access=self._sealed(cluster, replace(access, urls=tuple(urls), spare_hosts=left))
        )

    def spare_hosts(self, cluster: Cluster) -> Mapping[str, str]:
        return self._access(cluster).spare_hosts

    def with_spare_hosts(self, cluster: Cluster, hosts: Mapping[str, str]) -> str:
        """Return the stored login with these spare hosts."""
        return self._sealed(cluster, replace(self._access(cluster), spare_hosts=dict(hosts)))

    def _sealed(self, cluster: Cluster, access: Access) -> str:
        return self._encryption.encrypt(to_json(access), access_row(cluster.id))

    async def close(self) -> None:
        reached, self._reached = self._reached, {}
        for hosts in reached.values():
            await hosts.close()

    def driver(self, name: str) -> NoReturn:
        raise UsageError(
            "Shardlift cannot create such a cluster",
            field="driver",
            value=name,
            remedy="create it yourself, then run `shardlift cluster adopt NAME URL`",
        )

    def images(self) -> tuple[Image, ...]:
        return self._catalogue.all()

    def target(self, cluster: Cluster, ref: str) -> Image:
        """These hosts also install releases that no catalogue has."""
        named = release(ref, cluster.engine)
        return host_release(named, self.images()) or self.image(named)

    def image(self, ref: str) -> Image:
        return self._catalogue.find(ref)

    def _access(self, cluster: Cluster) -> Access:
        if cluster.access is None:
            raise EngineError(
                f"Shardlift has no login for {cluster.name}",
                remedy=f"run `{command('shardlift cluster adopt {} URL', cluster.name)}`",
            )
        return from_json(Access, self._encryption.open(cluster.access, access_row(cluster.id)))
