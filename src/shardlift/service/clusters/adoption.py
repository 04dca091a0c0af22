"""Adoption and unregistration of existing clusters. Neither operation modifies the cluster."""

import asyncio
import itertools
import uuid
from collections.abc import Container, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING

from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.config.settings import Settings
from shardlift.config.state_dir import load_state_dir_id
from shardlift.errors import (
    BusyError,
    DriverError,
    NotFoundError,
    RefusedError,
    ShardliftError,
    UnresponsiveMemberError,
    UsageError,
)
from shardlift.execution.backend import ClusterBackend
from shardlift.hosts.kinds import get_cluster_type, select_driver
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import SSH, Access, Cluster, SshAccess
from shardlift.model.access import ComposeProject
from shardlift.model.cluster import HERE
from shardlift.planning.advice.diagnose_commands import build_access_diagnose_command
from shardlift.planning.allocation.limits import detect_zone_attribute
from shardlift.planning.discovery import parse_ip
from shardlift.planning.rejection import advise_held_canary
from shardlift.service.clusters.credentials import replace_credentials
from shardlift.service.clusters.discovery import DiscoveredCluster, build_observed_cluster
from shardlift.service.clusters.names import validate_adopted_cluster_name
from shardlift.service.clusters.node_versions import is_retryable, resolve_image_id
from shardlift.store.cluster_status import require_idle
from shardlift.store.encryption import Encryption, load_used_key_ids
from shardlift.store.hooks import decrypt_connection_settings, encrypt_connection_settings
from shardlift.store.journal import Journal
from shardlift.store.leases import Lease, LeaseAcquirer, retry_on_late_renewal
from shardlift.store.restore_records import RestoreRecords
from shardlift.store.store import Store
from shardlift.timing.clock import Clock
lazy from shardlift.engine.access import NotListeningError, resolve_pinned_certificate
lazy from shardlift.engine.clients import connect_to_cluster
lazy from shardlift.engine.node_probes import find_reachable_nodes
lazy from shardlift.hosts.ssh.agents import HostAgents
lazy from shardlift.service.clusters.compose_adoption import discover_compose_cluster

if TYPE_CHECKING:  # slow to import
    from shardlift.hosts.agent.systemd import DiscoveredEngine

_NAME_PREFIX_MAX = 27  # Leaves room for a suffix: cluster names are limited to 32 characters.


@dataclass(frozen=True, slots=True)
class NodeInstallation:
    """A node's installation type (such as `deb`, `rpm`, `docker` or `tar`) and its home, data and log directories."""

    installed_as: str
    folders: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class AdoptionResult:
    """The result of adopting a cluster.

    `places`: the installation details, by node name.
    `silent`: the nodes that are unreachable at their own URL.
    `reached`: the number of nodes that respond at their own URL or at a URL from the request.
    `down`: the nodes that are missing from the cluster, but were adopted before or have a Compose container.
    `diagnose_command`: the command that diagnoses the missing nodes.
    `credentials_only`: the nodes were not discovered again, so the other fields report nothing.
    """

    cluster: Cluster
    places: Mapping[str, NodeInstallation]
    silent: tuple[str, ...]
    reached: int
    down: tuple[str, ...]
    diagnose_command: str | None
    credentials_only: bool = False


class ClusterNameConflictError(UsageError):
    """Raised when a different cluster is already registered under the requested name.

    The `suggested_name` attribute holds an unused name to suggest instead.
    """

    def __init__(self, name: str, suggested_name: str, evidence: str) -> None:
        super().__init__(
            f"a different cluster is already registered as {name}: {evidence}",
            field="name",
            value=name,
            remedy=f"choose a different name, such as {suggested_name}; or add --replace to forget the "
            "registered cluster, with its tasks, load balancer and snapshot policy",
        )
        self.suggested_name = suggested_name


@deny_by_default
class Adoption:
    """The service that adopts and unregisters clusters.

    `hold_lease` is a function that acquires a cluster's lease.
    """

    def __init__(
        self, store: Store, backend: ClusterBackend, encryption: Encryption, clock: Clock, settings: Settings, *,
        hold_lease: LeaseAcquirer,
    ) -> None:  # fmt: skip
        self._hold_lease = hold_lease
        self._store = store
        self._backend = backend
        self._encryption = encryption
        self._clock = clock
        self._settings = settings

    @needs_permission(Permission.ADOPT)
    async def adopt(self, project_id: str, name: str, access: Access, *, replaces: bool = False) -> AdoptionResult:
        """Discover a cluster and store its nodes and credentials, or update them if it is already registered.

        With SSH credentials, also detect how each node is installed. Raises UsageError if there is no usable response,
        EngineError if the cluster rejects the credentials, and DriverError if a host rejects them.

        Raises `ClusterNameConflictError` if the name belongs to a different cluster. With `replaces`, that cluster is
        removed from the database instead, so that the new one inherits nothing from it.

        While a task runs or a member does not respond, only the credentials can be replaced.
        """
        validate_adopted_cluster_name(name)
        before = await self._find_adopted_cluster(project_id, name)
        if before is not None and before.busy_with and (result := await self._replace_credentials(before, access)):
            return result
        try:
            return await self._discover_and_store(project_id, name, access, before, replaces=replaces)
        except UnresponsiveMemberError:
            if before is not None and (result := await self._replace_credentials(before, access)):
                return result
            raise

    async def _replace_credentials(self, cluster: Cluster, access: Access) -> AdoptionResult | None:
        if cluster.access is None or not await replace_credentials(
            self._store.database, self._backend, self._encryption, cluster, access
        ):
            return None
        return AdoptionResult(
            await self._store.load_cluster(cluster.id), {}, (), len(cluster.nodes), (), None, credentials_only=True
        )

    async def _discover_and_store(
        self, project_id: str, name: str, access: Access, before: Cluster | None, *, replaces: bool
    ) -> AdoptionResult:
        if access.compose is None:
            discovered = await self._discover_cluster(access)
        else:
            discovered = await discover_compose_cluster(access, self._settings)
        members = discovered.members
        urls = discovered.urls
        existing = replace(discovered.access, node_ids={member.name: member.id for member in members})
        other = None
        if before is not None and (evidence := self._describe_mismatch(before, existing.cluster_uuid, urls)):
            if not replaces:
                raise ClusterNameConflictError(name, await self.suggest_unused_name(project_id, name), evidence)
            other, before = before, None
        attribute = detect_zone_attribute(discovered.settings, members, before.nodes if before else ())
        driver = select_driver(existing)
        site = self._settings.site
        if get_cluster_type(driver).is_machine_bound:  # Bound to this state directory, like a cluster created here.
            site = load_state_dir_id(self._settings.home) if self._store.database.shared else ""
        cluster = build_observed_cluster(
            name, members, attribute, self._clock.now(), partial(resolve_image_id, self._backend)
        )
        cluster = _assign_ids(replace(cluster, project_id=project_id, site=site), urls, before)
        if before is not None:
            cluster, existing = await self._retain_down_nodes(cluster, existing, before)
            existing = replace(existing, spare_hosts=self._get_unused_spare_hosts(before, cluster))
        async with self._store.database.read() as connection:
            self._encryption.prepare(await connection.run_sync(load_used_key_ids))
        cluster = replace(
            cluster, access=encrypt_connection_settings(self._encryption, cluster, existing), driver=driver
        )
        if other is not None:
            await require_idle(self._store.database, other)  # Fail early instead of waiting for a task's lease.
            await retry_on_late_renewal(lambda: self._replace_cluster(other, cluster))
        elif before is None:
            await self._store.add_cluster(cluster)
        else:
            await self._store.replace_cluster(cluster)
        missing = [node for node in before.nodes if node.name not in urls] if before else []
        down = discovered.down_services or tuple(node.name for node in missing)
        addresses = [node.address for node in (*missing, *cluster.nodes)]
        return AdoptionResult(
            await self._store.load_cluster(cluster.id),
            {node: NodeInstallation(kind, discovered.directories[node]) for node, kind in discovered.kinds.items()},
            discovered.unreachable,
            discovered.reached,
            down,
            build_access_diagnose_command(access, addresses) if down else None,
        )

    async def _discover_cluster(self, access: Access) -> DiscoveredCluster:
        """Discover a cluster through its URLs. With host credentials, also find its systemd units."""
        try:
            access = await asyncio.to_thread(resolve_pinned_certificate, access)
            engine, _ = await connect_to_cluster(access, timeout_s=self._settings.engine_timeout_s)
        except NotListeningError as error:
            raise NotListeningError(error.url, access.ssh) from None
        async with engine:
            access = replace(access, cluster_uuid=await engine.fetch_cluster_uuid())
            members = await engine.fetch_all_nodes()
            locations = await engine.fetch_node_locations()
            settings = await engine.fetch_settings(defaults=True)
        if late := [member.name for member in members if member.name not in locations]:
            raise UnresponsiveMemberError(late)
        scheme = "https" if access.urls[0].startswith("https:") else "http"
        if without_http := [member.name for member in members if not locations[member.name][0]]:
            raise UsageError(
                f"Shardlift cannot query each node directly: no HTTP address for {format_names(without_http)}",
                remedy="remove `http.enabled: false` from their settings, restart them, then try again",
            )
        urls = {member.name: f"{scheme}://{locations[member.name][0]}" for member in members}
        responding, reachable_via_access = await find_reachable_nodes(access, urls)
        direct = tuple(urls[name] for name in sorted(responding))
        access = replace(access, urls=(*direct, *(url for url in access.urls if url not in direct)))
        kinds = {member.name: member.installed_as for member in members}
        if access.ssh is not None:
            pids = {member.name: locations[member.name][1] for member in members}
            try:
                engines = await self._discover_engine_installations(access.ssh, urls, pids)
            except DriverError:
                if not access.ssh.machine:
                    _require_published_addresses(urls, responding)
                raise
            kinds = {node: engine.kind for node, engine in engines.items()}
            access = replace(
                access,
                ssh=replace(access.ssh, units={node: installation.unit for node, installation in engines.items()}),
            )
        directories = {name: location[2] for name, location in locations.items()}
        unreachable = tuple(name for name in sorted(urls) if name not in responding)
        return DiscoveredCluster(
            access, members, settings, urls, directories, kinds, unreachable, len(responding | reachable_via_access)
        )

    @needs_permission(Permission.ADOPT)
    async def suggest_unused_name(self, project_id: str | None, name: str, cluster_uuid: str | None = None) -> str:
        """Return `name`, with a numeric suffix if a different cluster already uses it.

        A name that belongs to the cluster with `cluster_uuid` counts as unused.
        """
        _, known = await self._store.list_clusters(project_id)
        by_name = {cluster.name: cluster for cluster in known}
        candidates = itertools.chain([name], (f"{name[:_NAME_PREFIX_MAX]}-{at}" for at in itertools.count(2)))
        return next(
            candidate
            for candidate in candidates
            if candidate not in by_name
            or (cluster_uuid and cluster_uuid == self._find_cluster_uuid(by_name[candidate]))
        )

    def _find_cluster_uuid(self, cluster: Cluster) -> str | None:
        """Return the stored cluster UUID, or None if it is unavailable.

        Early Shardlift releases did not store the UUID, and it cannot be decrypted if the master key is lost.
        """
        try:
            return decrypt_connection_settings(self._encryption, cluster).cluster_uuid
        except ShardliftError:
            return None

    def _describe_mismatch(self, existing: Cluster, cluster_uuid: str | None, urls: Mapping[str, str]) -> str:
        """Explain why the discovered cluster is not the registered one. Return an empty string if they match."""
        known_uuid = self._find_cluster_uuid(existing)
        if known_uuid is not None and cluster_uuid is not None:
            same = known_uuid == cluster_uuid
            return (
                ""
                if same
                else (
                    f"the registered cluster_uuid is {quote_name(known_uuid)}, "
                    f"but this one is {quote_name(cluster_uuid)}"
                )
            )
        nodes = {(node.name, (node.address, node.http_port)) for node in existing.nodes}
        shared = any((name, _parse_host_and_port(url)) in nodes for name, url in urls.items())
        return "" if shared else "no node matches the name and address of a registered node"

    async def _replace_cluster(self, other: Cluster, cluster: Cluster) -> None:
        async with self._hold_lease(other.id) as lease:
            await self._require_changes_restored(
                other, lease, advise("run `shardlift cluster forget {} --force`", other.name)
            )
            lease.is_released = True  # The lease is deleted with the cluster's row.
            await self._store.add_cluster(cluster, instead_of=other)

    @needs_permission(Permission.SEE)
    def has_credentials(self, cluster: Cluster) -> bool:
        """Return whether Shardlift sends a password, a key or a certificate to the cluster."""
        if cluster.access is None:
            return False
        access = decrypt_connection_settings(self._encryption, cluster)
        return bool(access.authorization or access.client_pem)

    @needs_permission(Permission.SEE)
    def get_systemd_units(self, cluster: Cluster) -> Mapping[str, str]:
        """Return the systemd units by node name. The result is empty unless they were discovered on the hosts."""
        ssh_access = (
            decrypt_connection_settings(self._encryption, cluster).ssh if cluster.driver in {SSH, HERE} else None
        )
        return {} if ssh_access is None else ssh_access.units

    @needs_permission(Permission.ADOPT)
    def get_connection_without_secrets(self, cluster: Cluster) -> Access:
        """Return the cluster's connection settings without secrets, as a basis for new credentials.

        Raises EngineError if the cluster is not adopted.
        """
        existing = decrypt_connection_settings(self._encryption, cluster)
        ssh = None if existing.ssh is None else SshAccess(existing.ssh.user, machine=existing.ssh.machine)
        compose = ComposeProject(existing.compose.directory, existing.compose.host) if existing.compose else None
        return Access(existing.urls, ca_pem=existing.ca_pem, fingerprint=existing.fingerprint, ssh=ssh, compose=compose)

    @needs_permission(Permission.ADOPT)
    async def merge_stored_variables(self, project_id: str, name: str, access: Access) -> Access:
        """Add the stored variables of the same Compose project, for a client that cannot provide them."""
        before = await self._find_adopted_cluster(project_id, name)
        requested = access.compose
        if before is None or requested is None:
            return access
        try:
            known = decrypt_connection_settings(self._encryption, before).compose
        except ShardliftError:  # A lost master key must not prevent adopting the cluster again.
            return access
        if known is None or (known.directory, known.host) != (requested.directory, requested.host):
            return access
        return replace(access, compose=replace(requested, variables=known.variables))

    def _get_unused_spare_hosts(self, before: Cluster, cluster: Cluster) -> Mapping[str, str]:
        """Return the spare hosts that do not run a node.

        If the master key is lost, the stored hosts cannot be decrypted. In that case, return an empty mapping instead
        of failing, so that new credentials can still be stored.
        """
        used_addresses = {node.address for node in cluster.nodes}
        try:
            hosts = decrypt_connection_settings(self._encryption, before).spare_hosts
        except ShardliftError:
            return {}
        return {host: zone for host, zone in hosts.items() if host not in used_addresses}

    async def _retain_down_nodes(self, cluster: Cluster, access: Access, before: Cluster) -> tuple[Cluster, Access]:
        """Carry over nodes that are down from the previous cluster record to the new one.

        Only nodes that are needed to retry, reject or roll back an upgrade are kept.
        """
        present = {node.name for node in cluster.nodes}
        used_endpoints = {(node.address, node.http_port) for node in cluster.nodes}
        _, newest = await self._store.list_tasks(before.id, limit=1)
        planned = {node.name for task in newest if is_retryable(task) for node in task.plan.nodes}
        if before.held_canary is not None:
            planned.add(before.held_canary.node)
        if before.kept is not None:
            planned |= {*(await self._store.load_task(before.kept.task_id)).total}
        missing = [node for node in before.nodes if node.name in planned - present]
        down = tuple(node for node in missing if (node.address, node.http_port) not in used_endpoints)
        if down and (ssh_access := access.ssh) is not None and before.access is not None:
            earlier = decrypt_connection_settings(self._encryption, before)
            if access.compose is not None and earlier.compose is not None:
                services = {
                    name: service for name, service in earlier.compose.nodes.items() if name in planned - present
                }
                access = replace(
                    access,
                    urls=(*access.urls, *(node.url for node in down)),
                    node_ids={**earlier.node_ids, **access.node_ids},
                    compose=replace(access.compose, nodes={**services, **access.compose.nodes}),
                )
            old = earlier.ssh
            units = {} if old is None else {node.name: old.units[node.name] for node in down if node.name in old.units}
            access = replace(access, ssh=replace(ssh_access, units={**units, **ssh_access.units}))
        return replace(cluster, nodes=(*cluster.nodes, *down)), access

    @needs_permission(Permission.ADOPT)
    async def forget(self, cluster: Cluster, lease: Lease, *, force: bool) -> None:
        """Remove the cluster from the database.

        Unless `force` is set, raises BusyError if Shardlift has not yet restored the settings that it changed.
        """
        if not force:
            await self._require_changes_restored(cluster, lease, "use --force")
        lease.is_released = True  # The lease is deleted with the cluster's row.
        await self._store.remove_cluster(cluster.id)

    async def _require_changes_restored(self, cluster: Cluster, lease: Lease, force_hint: str) -> None:
        if cluster.kept is not None:
            raise RefusedError(
                f"the hosts of {cluster.name} have rollback data for {cluster.kept.release}, which only Shardlift "
                "can delete",
                remedy=advise(
                    "run `shardlift task finalize {}`; if the hosts no longer exist, {}", cluster.name, force_hint
                ),
            )
        if (held := cluster.held_canary) is not None:
            raise BusyError(
                f"the canary {held.node} of {cluster.name} is still excluded from shard allocation",
                field="cluster",
                value=cluster.name,
                remedy=advise("{}; or {}", advise_held_canary(cluster, held), force_hint),
            )
        for record in await RestoreRecords(self._store.database).list_for_cluster(cluster.id):
            if record.completed_at is None:
                raise BusyError(
                    f"the restore of the snapshot {quote_name(record.snapshot)} into {cluster.name} is unfinished",
                    field="cluster",
                    value=cluster.name,
                    remedy=advise("follow the steps of `shardlift status {}`; or {}", cluster.name, force_hint),
                )
        if changes := await Journal(self._store.database, lease).list_unrestored_changes():
            keys = ", ".join(sorted({change.key or "files on its hosts" for change in changes}))
            raise BusyError(
                f"Shardlift has not yet restored its changes to {cluster.name}: {keys}",
                field="cluster",
                value=cluster.name,
                remedy="start the cluster so that Shardlift can restore them; or restore them manually, and "
                f"{force_hint}",
            )

    async def _discover_engine_installations(
        self, ssh_access: SshAccess, urls: Mapping[str, str], pids: Mapping[str, int]
    ) -> Mapping[str, DiscoveredEngine]:
        """Return how each node is installed on its host. Raises UsageError if Shardlift cannot upgrade a node."""
        hosts = HostAgents(ssh_access, self._settings)
        try:
            engines = await hosts.find_engines(
                {name: (_parse_host_and_port(url)[0], pids[name]) for name, url in urls.items()}
            )
        finally:
            await hosts.close()
        for name, engine in engines.items():
            if engine.kind not in {"deb", "rpm", "archive"} or not engine.unit:
                state = f"is installed as {engine.kind}" if engine.unit else "was not started by systemd"
                raise UsageError(
                    f"Shardlift cannot manage the host of {name}: its engine {state}",
                    field="ssh",
                    value=name,
                    remedy="for a Compose service, use --compose DIRECTORY instead of the URL; otherwise omit "
                    f"{'--here' if ssh_access.machine else '--ssh'}, and upgrade it with --by-hand or --host-command",
                )
        return engines

    async def _find_adopted_cluster(self, project_id: str, name: str) -> Cluster | None:
        try:
            existing = await self._store.load_cluster(name, project_id)
        except NotFoundError:
            return None
        if get_cluster_type(existing.driver).is_provisioned:
            raise UsageError(
                f"the cluster {name} was created by Shardlift",
                field="name",
                value=name,
                remedy="choose a different name for the adopted cluster",
            )
        return existing


def _assign_ids(cluster: Cluster, urls: Mapping[str, str], before: Cluster | None) -> Cluster:
    """Return the cluster with its IDs and node URLs filled in.

    `before` is the cluster's previous record, if any. Its cluster and node IDs are reused where possible.
    """
    existing = before or replace(cluster, id=str(uuid.uuid4()), nodes=())
    ids = {node.name: node.id for node in existing.nodes}
    nodes = []
    for node in cluster.nodes:
        url = urls[node.name]
        node_id = ids.get(node.name) or str(uuid.uuid4())
        address, port = _parse_host_and_port(url)
        nodes.append(replace(node, id=node_id, cluster_id=existing.id, address=address, http_port=port, rest_url=url))
    return replace(cluster, id=existing.id, created_at=existing.created_at, nodes=tuple(nodes))


def _require_published_addresses(urls: Mapping[str, str], responding: Container[str]) -> None:
    """Raise UsageError for a node on another machine that publishes a loopback address. SSH would go to this one."""
    for name, url in urls.items():
        host, _ = _parse_host_and_port(url)
        if name not in responding and (address := parse_ip(host)) and address.is_loopback:
            raise UsageError(
                f"Shardlift cannot find the host of {quote_name(name)}: the node publishes the loopback address {host}",
                field="ssh",
                value=name,
                remedy="run Shardlift on that host, with --here instead of --ssh; or set http.host to an address that "
                "Shardlift can reach, and restart the node",
            )


def _parse_host_and_port(url: str) -> tuple[str, int]:
    host, _, port = url.partition("://")[2].rpartition(":")
    return host.strip("[]"), int(port)
