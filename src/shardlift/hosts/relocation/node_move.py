"""A single node's move to another host: its new configuration, the host checks and the file transfer."""

import asyncio
import hashlib
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path, PurePosixPath
from tempfile import TemporaryDirectory
from urllib.parse import urlsplit

from cryptography import x509

from shardlift.errors import DriverError
from shardlift.hosts.agent.moves import ARCHIVE_PART_BYTES, Footprint, NodeArchive, Row
from shardlift.hosts.configuration.moved_settings import (
    ATTRIBUTE,
    NodeDestination,
    extract_host_names,
    rewrite_for_move,
)
from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.hosts.relocation.archive_sanitizer import sanitize_archive
from shardlift.hosts.relocation.node_certificates import (
    HTTP,
    LayerCertificate,
    TlsPeers,
    check_node_certificates,
    decode_certificate,
    get_certificate_files,
    list_certificate_and_key_files,
)
from shardlift.hosts.relocation.spare_host_checks import (
    build_spare_host_queries,
    check_spare_host,
    make_blocker,
    make_warning,
)
from shardlift.hosts.ssh.systemd_driver import SystemdDriver
from shardlift.images.archive import compute_file_sha256
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.model import Access, Finding, NewHost, Node
from shardlift.model.discovery import HOSTS_FILE
from shardlift.model.values.addresses import bracket_ipv6

Files = dict[str, bytes]
"""A node's files that contain host names: its settings file and, if present, `HOSTS_FILE`."""


def replace_address(node: Node, address: str) -> Node:
    """Return a copy of the node with a different address."""
    return replace(node, address=address)


async def read_host_config_files(hosts: SystemdDriver, node: Node) -> Files:
    contents = {
        name: await hosts.read_config_file(node, name) for name in (*hosts.list_settings_files(node), HOSTS_FILE)
    }
    return {name: content for name, content in contents.items() if content is not None}


def list_url_hosts(access: Access | None) -> frozenset[str]:
    """Return the host names and addresses that Shardlift uses to connect to the cluster."""
    return frozenset(urlsplit(url).hostname or "" for url in (access.urls if access else ()))


async def map_host_names(
    hosts: SystemdDriver, old: str, new: str, witness: Node, called: Collection[str]
) -> dict[str, str]:
    """Map the old host's address and names to those of the new host.

    `witness` is a node whose host is used to test name resolution. Each old name maps to a new name that resolves
    there, preferably of the same form (short or fully qualified). If none resolves, it maps to the new address. The old
    host may be down, unless the witness node runs on it.
    """
    used = {
        name
        for file, content in (await read_host_config_files(hosts, witness)).items()
        for name in extract_host_names(content, file)
    }
    used |= {name for name in called if re.match(r"[A-Za-z][^:]*$", name)}
    new_report = await hosts.get_agent(replace_address(witness, new)).inspect_spare_host(
        witness.address, "/", (("name", name) for name in sorted(used))
    )
    witness_report = await hosts.get_agent(witness).inspect_spare_host(
        new, "/", (("name", name) for name in new_report.names)
    )
    old_names = {name for name, address in new_report.resolved_addresses if address == old}
    old_names |= {*witness_report.names} - {"localhost", *new_report.names} if witness.address == old else set()
    known = [name for name in new_report.names if (name, new) in witness_report.resolved_addresses]

    def choose_new_name(name: str) -> str:
        return min(known, key=lambda candidate: ("." in candidate) != ("." in name), default=new)

    return {name: choose_new_name(name) for name in sorted(old_names)} | {old: new}


@dataclass(frozen=True, slots=True)
class NodeMove:
    """The move of one node to a new host.

    `source_node` is the node whose files are copied, and `files` contains those files. It is the moving node itself,
    unless that node's host is down. `names` maps the old host's address and names to the new ones.
    """

    hosts: SystemdDriver
    node: Node
    source_node: Node
    host: NewHost
    files: Files
    names: Mapping[str, str]
    destination: NodeDestination
    access: Access | None

    @classmethod
    async def from_hosts(
        cls,
        hosts: SystemdDriver,
        node: Node,
        host: NewHost,
        zone: str | None,
        *,
        source_node: Node,
        access: Access | None,
    ) -> NodeMove:
        """Read the files and host names needed for a move. `zone` is the new zone, or None to keep the current one."""
        files = await read_host_config_files(hosts, source_node)
        names = host.name_map
        listens = names
        if host.model or not host.names:
            listens = await map_host_names(
                hosts, source_node.address, host.address, source_node, list_url_hosts(access)
            )
        zone = zone or node.zone
        destination = NodeDestination(node.name, listens, host.zone_attribute, "" if zone == source_node.zone else zone)
        move = cls(hosts, node, source_node, host, files, names if host.model else listens, destination, access)
        if not host.zone_attribute:  # the plan of an older release
            zone_settings = (
                name for name, setting in move.settings.settings.items() if setting.scalars == (source_node.zone,)
            )
            attribute = next((name.removeprefix(ATTRIBUTE) for name in zone_settings if name.startswith(ATTRIBUTE)), "")
            move = replace(
                move, destination=replace(destination, attribute=attribute, zone=destination.zone if attribute else "")
            )
        return move

    @property
    def settings(self) -> SettingsFile:
        (name,) = self.hosts.list_settings_files(self.node)
        return SettingsFile(self.files.get(name, b""), name)

    @property
    def new_files(self) -> Files:
        """The node's files, rewritten for its new host."""
        return {
            name: rewrite_for_move(content, name, self.names, self.destination) for name, content in self.files.items()
        }

    async def fetch_footprint(self) -> Footprint:
        source_node = self.source_node
        queries = list[Row]()
        address = bracket_ipv6(source_node.address)
        for layer, file in get_certificate_files(self.settings).items():
            queries.append(
                (
                    "certificate",
                    file,
                    f"{address}:{source_node.http_port if layer == HTTP else source_node.transport_port}",
                )
            )
        return await self.hosts.get_agent(source_node).fetch_footprint(
            self.hosts.get_unit(source_node), [*queries, ("mentions", source_node.address)]
        )

    async def check_new_host(
        self, old: Footprint, nodes: Mapping[str, SettingsFile], served: Mapping[int, str] | None = None
    ) -> tuple[Finding, ...]:
        """Check the node's new host and return the findings.

        `nodes` maps the name of every node to its settings. `served` maps ports to the certificates that a test copy of
        the node presented on the new host. It is available only after the node's files have been copied there.
        """
        name = self.node.name
        host = self.host.name
        new = await self.hosts.get_agent(replace_address(self.node, self.host.address)).inspect_spare_host(
            self.source_node.address, "/", build_spare_host_queries(old)
        )
        if served is not None:  # by now the agent has verified whose data this is
            new = replace(new, paths={path: replace(status, has_entries=False) for path, status in new.paths.items()})
        layers = []
        for layer, file in get_certificate_files(self.settings).items():
            path, present = old.certificates.get(file, (file, ""))
            port = self.node.http_port if layer == HTTP else self.node.transport_port
            future = (served or {}).get(port) or new.certificates.get(path, present)
            layers.append(LayerCertificate(layer, path, decode_certificate(present), decode_certificate(future)))
        refused = check_node_certificates(name, host, layers, self._build_tls_peers(nodes), datetime.now(UTC))
        return *check_spare_host(name, host, old, new), *self._check_stale_references(old), *refused

    def _build_tls_peers(self, nodes: Mapping[str, SettingsFile]) -> TlsPeers:
        access = self.access
        checks = access is not None and not access.unverified and access.fingerprint is None
        pinned = x509.load_pem_x509_certificate(access.pinned_pem.encode()) if access and access.pinned_pem else None
        return TlsPeers(
            self.destination.address_map, list_url_hosts(access) if checks else (), pinned, self.settings, nodes
        )

    def _check_stale_references(self, old: Footprint) -> list[Finding]:
        """Return findings for references to the old zone or address that Shardlift cannot update."""
        findings = []
        name = quote_name(self.source_node.name)
        host = self.host.name
        settings = self.settings
        setting = ATTRIBUTE + self.destination.attribute
        if self.destination.zone and self.source_node.zone and setting not in settings.settings:
            reason = f"Shardlift cannot change the zone of {name}"
            evidence = f"{settings.name} has no {setting}"
            findings.append(
                make_blocker(host, reason, evidence, "move that setting from the unit's command line to this file")
            )
        if files := [path for path in old.files_with_address if PurePosixPath(path).name not in self.files]:
            reason = f"{format_names(files)} of {name} will still contain the address {self.source_node.address}"
            findings.append(
                make_warning(
                    host,
                    reason,
                    f"Shardlift changes only {format_names([*self.files])}",
                    "check whether the old address matters there",
                )
            )
        return findings

    async def install_on_new_host(self, task_id: str) -> None:
        """Install the node's release and files on the new host, skipping archives that are already staged."""
        hosts = self.hosts
        source_node = self.source_node
        moved = replace_address(self.node, self.host.address)
        release = hosts.get_release(self.node)
        package = str(release.engine)
        version = str(release.version)
        await hosts.stager.stage_package(
            moved,
            (await hosts.get_agent(source_node).fetch_installed_package(hosts.get_unit(source_node))).kind,
            package,
            version,
        )
        facts, archives = await hosts.get_agent(source_node).pack_node_files(task_id, hosts.get_unit(source_node))
        rows = list(facts)
        staged = await hosts.get_agent(moved).list_staged_files(package, version)
        for archive in archives:
            replaced = self.new_files if archive.kind == "config" else {}
            file = "piece-" + hashlib.sha256(repr((archive.sha256, replaced)).encode()).hexdigest()[:40]
            rows.append(("piece", archive.kind, archive.name if archive.kind in {"plugins", "bin"} else "-", file))
            if file not in staged:
                with TemporaryDirectory(prefix="shardlift-piece-") as directory:  # only this user can enter it
                    downloaded, sanitized = Path(directory, "made"), Path(directory, "sent")
                    await self._download_archive(task_id, archive, downloaded)
                    await asyncio.to_thread(sanitize_archive, downloaded, sanitized, replaced)
                    await hosts.stager.upload_file(moved, (package, version, file), sanitized)
        config = next(row[1] for row in facts if row[0] == "config")
        key_files = (PurePosixPath(config, file) for file in list_certificate_and_key_files(self.settings))
        rows += [
            ("own", str(key_file.relative_to(config)))
            for key_file in key_files
            if key_file.is_relative_to(config) and ".." not in key_file.parts
        ]
        await hosts.get_agent(moved).install_node(task_id, hosts.get_unit(self.node), package, version, rows)

    async def _download_archive(self, task_id: str, archive: NodeArchive, path: Path) -> None:
        agent = self.hosts.get_agent(self.source_node)
        unit = self.hosts.get_unit(self.source_node)
        try:
            with path.open("wb") as target:
                for part in range(-(-archive.size_bytes // ARCHIVE_PART_BYTES)):
                    await asyncio.to_thread(
                        target.write, await agent.read_archive_part(task_id, unit, archive.sha256, part)
                    )
        except OSError as error:
            raise DriverError(
                f"Shardlift cannot buffer {archive.name} in {path.parent}: {error.strerror}",
                remedy="free up space on that disk, or point TMPDIR to a different one; then try again",
            ) from None
        if await asyncio.to_thread(compute_file_sha256, path) != archive.sha256:
            raise DriverError(f"{archive.name} of {self.source_node.name} was corrupted in transit", remedy="retry")
