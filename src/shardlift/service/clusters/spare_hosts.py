"""Spare hosts: registered machines, each in a zone, that the nodes of an adopted cluster can move to."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.errors import NotFoundError, UsageError
from shardlift.execution.backend import ClusterBackend
from shardlift.hosts.protocol import Provisioner
from shardlift.messages.formatting import format_names
from shardlift.model import Cluster
from shardlift.model.values.names import format_name_suggestion
from shardlift.service.tasks.moves import ZONE
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import decrypt_connection_settings, encrypt_connection_settings
from shardlift.store.leases import LeaseAcquirer, retry_on_late_renewal
from shardlift.store.store import Store, save_connection_settings


@deny_by_default
@dataclass(frozen=True)
class SpareHosts:
    """The registry of spare hosts.

    Changes are made under the cluster lease, because tasks that move nodes also update the list of spare hosts.
    """

    _store: Store
    _backend: ClusterBackend
    _encryption: Encryption
    _hold_lease: LeaseAcquirer

    @needs_permission(Permission.READ)
    def get_host_zones(self, cluster: Cluster) -> Mapping[str, str]:
        """Return the zone of each spare host."""
        return decrypt_connection_settings(self._encryption, cluster).spare_hosts if cluster.access else {}

    @needs_permission(Permission.NAME_PROGRAMS)
    async def add(self, cluster: Cluster, host: str, zone: str) -> Mapping[str, str]:
        """Register a spare host or change its zone. Raises DriverError if the host cannot run a node."""
        set_audit_action("host.add", project_id=cluster.project_id, cluster_id=cluster.id, subject=host)
        hosts = self._backend.get_cluster_driver(cluster)
        if isinstance(hosts, Provisioner):
            raise UsageError(
                f"the nodes of {cluster.name} run on this machine, so they cannot use spare hosts",
                field="cluster",
                value=cluster.name,
                remedy="register spare hosts only for adopted clusters",
            )
        if not ZONE.fullmatch(zone):
            raise UsageError(
                "a zone name must be 1 to 64 letters, digits, - . or _",
                field="zone",
                value=zone,
                remedy="choose a different name",
            )
        new_host = await hosts.inspect_new_host(cluster.nodes[0], host)
        occupant = next((node for node in cluster.nodes if node.address in {host, new_host.address}), None)
        if occupant is not None:
            raise UsageError(
                f"{host} is the host of {occupant.name}",
                field="host",
                value=host,
                remedy="register a host without a node",
            )
        return await retry_on_late_renewal(lambda: self._update_hosts(cluster, lambda known: {**known, host: zone}))

    @needs_permission(Permission.NAME_PROGRAMS)
    async def remove(self, cluster: Cluster, host: str) -> Mapping[str, str]:
        """Unregister a spare host without modifying the host itself."""
        set_audit_action("host.remove", project_id=cluster.project_id, cluster_id=cluster.id, subject=host)

        def remove_host(known: Mapping[str, str]) -> Mapping[str, str]:
            if host not in known:
                raise NotFoundError(
                    f"{cluster.name} has no spare host {host}",
                    field="host",
                    value=host,
                    remedy=(
                        f"{format_name_suggestion(host, sorted(known))}its spare "
                        f"hosts are {format_names(sorted(known))}"
                    )
                    if known
                    else "it has none",
                )
            return {name: zone for name, zone in known.items() if name != host}

        return await self._update_hosts(cluster, remove_host)

    async def _update_hosts(
        self, cluster: Cluster, change: Callable[[Mapping[str, str]], Mapping[str, str]]
    ) -> Mapping[str, str]:
        async with self._hold_lease(cluster.id):
            current = await self._store.load_cluster(cluster.id)
            hosts = change(self.get_host_zones(current))
            access = replace(decrypt_connection_settings(self._encryption, current), spare_hosts=dict(hosts))
            await save_connection_settings(
                self._store.database, cluster.id, encrypt_connection_settings(self._encryption, current, access)
            )
        return hosts
