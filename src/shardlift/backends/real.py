"""The backend for real clusters, which provides access to their REST API and their hosts."""

from collections.abc import Mapping
from dataclasses import replace
from functools import cached_property
from urllib.parse import urlsplit

from shardlift.config.settings import Settings
from shardlift.engine.clients import open_adopted_cluster_client, open_engine
from shardlift.engine.logins import LoginThrottles
from shardlift.engine.rest import RestEngine
from shardlift.errors import ConnectionProblem, DriverError
from shardlift.execution.backend import ClusterBackend
from shardlift.hosts.kinds import get_cluster_type
from shardlift.hosts.protocol import Hosts
from shardlift.hosts.rest_only_hosts import RestOnlyHosts
from shardlift.hosts.this_machine import read_machine_id
from shardlift.images.catalog import ImageCatalog
from shardlift.images.selection import select_release
from shardlift.model import Access, Cluster, Image, NewHost
from shardlift.model.values.addresses import bracket_ipv6
from shardlift.planning.advice.connection import advise_connection
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import decrypt_connection_settings, encrypt_connection_settings
lazy from shardlift.hosts.compose.connection import ComposeConnection
lazy from shardlift.hosts.compose.rollback_driver import ComposeRollbackDriver
lazy from shardlift.hosts.local.driver import LocalDriver
lazy from shardlift.hosts.ssh.agents import HostAgents
lazy from shardlift.hosts.ssh.driver import SystemdMachineDriver
lazy from shardlift.images.store import ImageStore


class RealBackend(ClusterBackend):
    """Backend for local clusters, and for adopted clusters whose credentials are encrypted in the database.

    Each driver is imported on first use, because most commands need only the REST API.
    """

    def __init__(self, catalog: ImageCatalog, settings: Settings) -> None:
        self.catalog: ImageCatalog = catalog
        self._encryption = Encryption(settings.master_key_path)
        self._settings = settings
        self._logins = LoginThrottles()
        self._machine = read_machine_id()
        self._host_agents: dict[tuple[str | None, str | None, str], HostAgents] = {}
        self._projects: dict[tuple[str | None, str | None, str], ComposeConnection] = {}

    @cached_property
    def _images(self) -> ImageStore:
        return ImageStore(self._settings.images_path)

    @cached_property
    def local(self) -> LocalDriver:
        return LocalDriver(self._settings, self._images)

    def open_engine(self, cluster: Cluster) -> RestEngine:
        if get_cluster_type(cluster.driver).is_provisioned:
            return open_engine(cluster.nodes, self._settings.engine_timeout_s)
        access = self._decrypt_connection_settings(cluster)
        relay = None if access.compose is None else self._get_compose_connection(access).services.docker.connect
        problems = ConnectionProblem.CREDENTIALS, ConnectionProblem.CERTIFICATE, ConnectionProblem.NO_MASTER
        remedies = {problem: advise_connection(cluster, problem) for problem in problems}
        logins = self._logins.get(cluster)
        timeout_s = self._settings.engine_timeout_s
        return open_adopted_cluster_client(cluster.nodes, access, relay, logins, remedies, timeout_s=timeout_s)

    def get_cluster_driver(self, cluster: Cluster) -> Hosts:
        """Return the driver for a cluster's hosts.

        Raises DriverError if the hosts are in a different network than this server, according to `SHARDLIFT_SITE`.
        """
        if get_cluster_type(cluster.driver).is_provisioned:
            return self.local
        if (
            self._settings.database_url
            and get_cluster_type(cluster.driver).is_site_bound
            and cluster.site != self._settings.site
        ):
            raise DriverError(
                f"this server does not manage cluster {cluster.name}, because its SHARDLIFT_SITE is "
                f"{self._settings.site!r}",
                remedy=f"run the command on a server whose SHARDLIFT_SITE is {cluster.site!r}",
            )
        access = self._decrypt_connection_settings(cluster)
        ssh = access.ssh
        if ssh is None:
            return RestOnlyHosts(lambda: self.open_engine(cluster))
        if access.compose is not None:
            return ComposeRollbackDriver(self._get_compose_connection(access).services, cluster.nodes, self.catalog)
        key = ssh.user, ssh.sudo_password, ssh.machine
        if key not in self._host_agents:  # clusters with the same SSH credentials share connections
            self._host_agents[key] = HostAgents(ssh, self._settings)
        return SystemdMachineDriver(
            cluster.nodes, ssh.units, self._host_agents[key].get_agent, self.catalog, self._images, access=access
        )

    def _decrypt_connection_settings(self, cluster: Cluster) -> Access:
        """Decrypt a cluster's connection settings.

        Raises DriverError if the cluster was adopted locally on a different machine. This can happen when a state
        directory is copied between machines.
        """
        access = decrypt_connection_settings(self._encryption, cluster)
        if access.ssh is not None and access.ssh.machine not in {"", self._machine}:
            raise DriverError(
                f"cluster {cluster.name} was adopted locally on a different machine",
                remedy="run Shardlift on that machine, or adopt the cluster again with --ssh",
            )
        return access

    def _get_compose_connection(self, access: Access) -> ComposeConnection:
        assert access.ssh is not None and access.compose is not None, "the cluster is a Compose project"  # noqa: PT018
        key = access.ssh.user, access.ssh.sudo_password, repr((access.compose, access.compose.variables))
        if key not in self._projects:
            self._projects[key] = ComposeConnection(access.ssh, access.compose, self._settings)
        return self._projects[key]

    def replace_node_address(self, cluster: Cluster, name: str, address: str, host: NewHost | None) -> Cluster:
        """Return the cluster with a node moved to a new address.

        Also updates the node's URL in the encrypted connection settings, and removes its new host from the spare hosts.
        """
        if get_cluster_type(cluster.driver).is_compose:  # Compose nodes are addressed by service name
            return cluster
        access = decrypt_connection_settings(self._encryption, cluster)
        old = cluster.get_node(name)
        url = f"{old.url.partition('://')[0]}://{bracket_ipv6(address)}:{old.http_port}"
        moved = super().replace_node_address(cluster, name, address, host)
        nodes = tuple(replace(node, rest_url=url) if node.name == name else node for node in moved.nodes)
        names = {} if host is None else host.name_map if address == host.address else host.reverse_name_map
        urls = dict.fromkeys(url if known == old.url else _replace_hostname(known, names) for known in access.urls)
        spare_hosts = {
            spare: zone for spare, zone in access.spare_hosts.items() if spare not in {host and host.name, address}
        }
        sealed = encrypt_connection_settings(
            self._encryption, cluster, replace(access, urls=tuple(urls), spare_hosts=spare_hosts)
        )
        return replace(moved, nodes=nodes, access=sealed)

    async def close(self) -> None:
        connections: list[HostAgents | ComposeConnection] = [*self._host_agents.values(), *self._projects.values()]
        self._host_agents, self._projects = {}, {}
        for hosts in connections:
            await hosts.close()

    def get_driver(self, name: str) -> LocalDriver:
        del name
        return self.local

    def get_target_image(self, cluster: Cluster, ref: str) -> Image:
        """Resolve a target image. Adopted clusters can also use releases that are not in the catalog."""
        named = self.catalog.normalize_reference(ref, cluster.engine)
        if get_cluster_type(cluster.driver).is_provisioned:
            return self.get_image(named)
        running = (node.image_id for node in cluster.nodes)
        return select_release(named, self.list_images(), running) or self.get_image(named)


def _replace_hostname(url: str, names: Mapping[str, str]) -> str:
    """Return the URL with its host name replaced according to the `names` mapping.

    A moved node needs a URL with its new host name if the TLS certificates do not cover IP addresses.
    """
    parts = urlsplit(url)
    new = names.get(parts.hostname or "", "")
    if not new:
        return url
    port = f":{parts.port}" if parts.port else ""
    return parts._replace(netloc=bracket_ipv6(new) + port).geturl()
