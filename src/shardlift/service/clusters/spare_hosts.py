"""Spare hosts: registered machines, each in a zone, that the nodes of an adopted cluster can move to."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

from shardlift.access.audit import note
from shardlift.access.rights import Right, guarded, needs
from shardlift.errors import NotFoundError, UsageError
from shardlift.execution.backend import Backend
from shardlift.hosts.protocol import Provisioner
from shardlift.model import Cluster
from shardlift.model.values.names import did_you_mean
from shardlift.service.tasks.moves import ZONE
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import access_of, seal_access
from shardlift.store.leases import Held, despite_late_renewals
from shardlift.store.store import Store, set_access
from shardlift.text.readable import some


@guarded
@dataclass(frozen=True)
class SpareHosts:
    """The registry of spare hosts. `_held` acquires the cluster lease, because node moves modify the same data."""

    _store: Store
    _backend: Backend
    _encryption: Encryption
    _held: Held

    @needs(Right.READ)
    def of(self, cluster: Cluster) -> Mapping[str, str]:
        """Return the zone of each spare host."""
        return access_of(self._encryption, cluster).spare_hosts if cluster.access else {}

    @needs(Right.NAME_PROGRAMS)
    async def add(self, cluster: Cluster, host: str, zone: str) -> Mapping[str, str]:
        """Register a spare host or change its zone. Raises DriverError if the host cannot run a node."""
        note("host.add", project_id=cluster.project_id, cluster_id=cluster.id, subject=host)
        hosts = self._backend.hosts(cluster)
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
        found = await hosts.survey(cluster.nodes[0], host)
        taken = next((node for node in cluster.nodes if node.address in {host, found.address}), None)
        if taken is not None:
            raise UsageError(
                f"{host} is the host of {taken.name}", field="host", value=host, remedy="register a host without a node"
            )
        return await despite_late_renewals(lambda: self._change(cluster, lambda known: {**known, host: zone}))

    @needs(Right.NAME_PROGRAMS)
    async def remove(self, cluster: Cluster, host: str) -> Mapping[str, str]:
        """Unregister a spare host without modifying the host itself."""
        note("host.remove", project_id=cluster.project_id, cluster_id=cluster.id, subject=host)

        def others(known: Mapping[str, str]) -> Mapping[str, str]:
            if host not in known:
                raise NotFoundError(
                    f"{cluster.name} has no spare host {host}",
                    field="host",
                    value=host,
                    remedy=f"{did_you_mean(host, sorted(known))}its spare hosts are {some(sorted(known))}"
                    if known
                    else "it has none",
                )
            return {one: zone for one, zone in known.items() if one != host}

        return await self._change(cluster, others)

    async def _change(
        self, cluster: Cluster, change: Callable[[Mapping[str, str]], Mapping[str, str]]
    ) -> Mapping[str, str]:
        async with self._held(cluster.id):
            present = await self._store.cluster(cluster.id)
            hosts = change(self.of(present))
            access = replace(access_of(self._encryption, present), spare_hosts=dict(hosts))
            await set_access(self._store.database, cluster.id, seal_access(self._encryption, present, access))
        return hosts
