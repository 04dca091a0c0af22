"""The backend of clusters with real engines: their REST API and their hosts."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from urllib.parse import urlsplit

from shardlift.config.settings import Settings
from shardlift.engine.rest import RestEngine, open_adopted, open_engine
from shardlift.errors import DriverError
from shardlift.execution.backend import Backend
from shardlift.hosts.kinds import kind_of
from shardlift.hosts.local.driver import LocalDriver
from shardlift.hosts.protocol import Hosts
from shardlift.hosts.rest_only import RestOnlyHosts
from shardlift.hosts.ssh.agents import HostAgents
from shardlift.hosts.ssh.driver import RemoteHosts
from shardlift.images.catalogue import Catalogue
from shardlift.images.store import ImageStore
from shardlift.model import Cluster, Image, NewHost
from shardlift.releases.plain import host_release
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import access_of, seal_access


class RealBackend(Backend):
    """Clusters on this machine, and adopted ones, whose logins the database keeps encrypted."""

    def __init__(self, catalogue: Catalogue, settings: Settings) -> None:
        self.catalogue: Catalogue = catalogue
        self._encryption = Encryption(settings.master_key_path)
        self._settings = settings
        self._images = ImageStore(settings.images_path)
        self.local = LocalDriver(settings, self._images)
        self._reached: dict[tuple[str | None, str | None], HostAgents] = {}

    def engine(self, cluster: Cluster) -> RestEngine:
        created = kind_of(cluster.driver).created
        return (
            open_engine(cluster.nodes) if created else open_adopted(cluster.nodes, access_of(self._encryption, cluster))
        )

    def hosts(self, cluster: Cluster) -> Hosts:
        """Raises DriverError if this server is not in the network of the hosts."""
        if kind_of(cluster.driver).created:
            return self.local
        if self._settings.database_url and kind_of(cluster.driver).sited and cluster.site != self._settings.site:
            raise DriverError(
                f"this server does not work on cluster {cluster.name}, because its SHARDLIFT_SITE is "
                f"{self._settings.site!r}",
                remedy=f"run the command on a server whose SHARDLIFT_SITE is {cluster.site!r}",
            )
        access = access_of(self._encryption, cluster)
        login = access.ssh
        if login is None:
            return RestOnlyHosts(lambda: self.engine(cluster))
        key = login.user, login.sudo_password
        if key not in self._reached:  # clusters with the same login share the connections
            self._reached[key] = HostAgents(login, self._settings)
        return RemoteHosts(
            cluster.nodes, login.units, self._reached[key].agent, self.catalogue, self._images, access=access
        )

    def relocated(self, cluster: Cluster, name: str, address: str, host: NewHost | None) -> Cluster:
        """The login has the URL of each node, too. The host that the node takes is no spare host any more."""
        access, old = access_of(self._encryption, cluster), cluster.node(name)
        shown = f"[{address}]" if ":" in address else address
        url = f"{old.url.partition('://')[0]}://{shown}:{old.http_port}"
        moved = super().relocated(cluster, name, address, host)
        nodes = tuple(replace(node, rest_url=url) if node.name == name else node for node in moved.nodes)
        names = {} if host is None else host.renamed if address == host.address else host.reverted
        urls = dict.fromkeys(url if known == old.url else _renamed(known, names) for known in access.urls)
        left = {one: zone for one, zone in access.spare_hosts.items() if one not in {host and host.name, address}}
        sealed = seal_access(self._encryption, cluster, replace(access, urls=tuple(urls), spare_hosts=left))
        return replace(moved, nodes=nodes, access=sealed)

    async def close(self) -> None:
        reached, self._reached = self._reached, {}
        for hosts in reached.values():
            await hosts.close()

    def driver(self, name: str) -> LocalDriver:
        del name
        return self.local

    def target(self, cluster: Cluster, ref: str) -> Image:
        """Adopted hosts also install releases that no catalogue has."""
        named = self.catalogue.plain(ref, cluster.engine)
        return (not kind_of(cluster.driver).created and host_release(named, self.images())) or self.image(named)


def _renamed(url: str, names: Mapping[str, str]) -> str:
    """Return the URL with the new name of its host. With certificates for names alone, it is the only way there."""
    parts = urlsplit(url)
    new = names.get(parts.hostname or "", "")
    if not new:
        return url
    port = f":{parts.port}" if parts.port else ""
    return parts._replace(netloc=f"[{new}]{port}" if ":" in new else f"{new}{port}").geturl()
