"""The backend for real clusters, which provides access to their REST API and their hosts."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from urllib.parse import urlsplit

from shardlift.config.settings import Settings
from shardlift.engine.rest import RestEngine, open_adopted, open_engine
from shardlift.errors import DriverError
from shardlift.execution.backend import Backend
from shardlift.hosts.compose.connection import ComposeConnection
from shardlift.hosts.compose.keeper import ComposeKeeper
from shardlift.hosts.kinds import kind_of
from shardlift.hosts.local.driver import LocalDriver
from shardlift.hosts.protocol import Hosts
from shardlift.hosts.rest_only import RestOnlyHosts
from shardlift.hosts.ssh.agents import HostAgents
from shardlift.hosts.ssh.driver import RemoteHosts
from shardlift.images.catalogue import Catalogue
from shardlift.images.store import ImageStore
from shardlift.model import Access, Cluster, Image, NewHost
from shardlift.releases.plain import host_release
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import access_of, seal_access
from shardlift.system.machine import read_machine_id


class RealBackend(Backend):
    """Backend for local clusters, and for adopted clusters whose credentials are encrypted in the database."""

    def __init__(self, catalogue: Catalogue, settings: Settings) -> None:
        self.catalogue: Catalogue = catalogue
        self._encryption = Encryption(settings.master_key_path)
        self._settings = settings
        self._machine = read_machine_id()
        self._images = ImageStore(settings.images_path)
        self.local = LocalDriver(settings, self._images)
        self._reached: dict[tuple[str | None, str | None, str], HostAgents] = {}
        self._projects: dict[tuple[str | None, str | None, str], ComposeConnection] = {}

    def engine(self, cluster: Cluster) -> RestEngine:
        if kind_of(cluster.driver).created:
            return open_engine(cluster.nodes)
        access = self._open_access(cluster)
        relay = None if access.compose is None else self._open_project(access).services.docker.connect
        return open_adopted(cluster.nodes, access, relay)

    def hosts(self, cluster: Cluster) -> Hosts:
        """Return the driver for a cluster's hosts. Raises DriverError if this server is not in their network."""
        if kind_of(cluster.driver).created:
            return self.local
        if self._settings.database_url and kind_of(cluster.driver).sited and cluster.site != self._settings.site:
            raise DriverError(
                f"this server does not manage cluster {cluster.name}, because its SHARDLIFT_SITE is "
                f"{self._settings.site!r}",
                remedy=f"run the command on a server whose SHARDLIFT_SITE is {cluster.site!r}",
            )
        access = self._open_access(cluster)
        login = access.ssh
        if login is None:
            return RestOnlyHosts(lambda: self.engine(cluster))
        if access.compose is not None:
            return ComposeKeeper(self._open_project(access).services, cluster.nodes, self.catalogue)
        key = login.user, login.sudo_password, login.machine
        if key not in self._reached:  # clusters with the same SSH credentials share connections
            self._reached[key] = HostAgents(login, self._settings)
        return RemoteHosts(
            cluster.nodes, login.units, self._reached[key].agent, self.catalogue, self._images, access=access
        )

    def _open_access(self, cluster: Cluster) -> Access:
        """Decrypt a cluster's connection settings.

        Raises DriverError if it was adopted locally on a different machine, as in a copied state directory.
        """
        access = access_of(self._encryption, cluster)
        if access.ssh is not None and access.ssh.machine not in {"", self._machine}:
            raise DriverError(
                f"cluster {cluster.name} was adopted locally on a different machine",
                remedy="run Shardlift on that machine, or adopt the cluster again with --ssh",
            )
        return access

    def _open_project(self, access: Access) -> ComposeConnection:
        assert access.ssh is not None and access.compose is not None, "it is a Compose project"  # noqa: PT018
        key = access.ssh.user, access.ssh.sudo_password, repr((access.compose, access.compose.variables))
        if key not in self._projects:
            self._projects[key] = ComposeConnection(access.ssh, access.compose, self._settings)
        return self._projects[key]

    def relocated(self, cluster: Cluster, name: str, address: str, host: NewHost | None) -> Cluster:
        """Return the cluster with a node moved to a new address.

        Also updates the node's URL in the encrypted connection settings, and removes its new host from the spare hosts.
        """
        if kind_of(cluster.driver).compose:  # Compose nodes are addressed by service name
            return cluster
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
        reached: list[HostAgents | ComposeConnection] = [*self._reached.values(), *self._projects.values()]
        self._reached, self._projects = {}, {}
        for hosts in reached:
            await hosts.close()

    def driver(self, name: str) -> LocalDriver:
        del name
        return self.local

    def target(self, cluster: Cluster, ref: str) -> Image:
        """Resolve a target image. Adopted clusters can also use releases that are not in the catalog."""
        named = self.catalogue.plain(ref, cluster.engine)
        return (not kind_of(cluster.driver).created and host_release(named, self.images())) or self.image(named)


def _renamed(url: str, names: Mapping[str, str]) -> str:
    """Return the URL with its host renamed according to `names`.

    If the certificates cover only host names, this is the only URL that works.
    """
    parts = urlsplit(url)
    new = names.get(parts.hostname or "", "")
    if not new:
        return url
    port = f":{parts.port}" if parts.port else ""
    return parts._replace(netloc=f"[{new}]{port}" if ":" in new else f"{new}{port}").geturl()
