"""A single node's move to another host: its new configuration, the host checks and the file transfer."""

from __future__ import annotations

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
from shardlift.hosts.agent.moves import PIECE_BYTES, Footprint, Piece, Row
from shardlift.hosts.configuration.moved_settings import ATTRIBUTE, HOSTS_FILE, Arrival, host_names, moved_file
from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.hosts.moving.node_certificates import (
    HTTP,
    Callers,
    Served,
    certificate_files,
    certificate_of,
    own_files,
    refusals,
)
from shardlift.hosts.moving.pieces import clean
from shardlift.hosts.moving.spare_fit import blocks, misfits, questions, warns
from shardlift.hosts.ssh.units import Units
from shardlift.images.archive import digest
from shardlift.model import Access, Finding, NewHost, Node
from shardlift.text.printed import named
from shardlift.text.readable import some

Files = dict[str, bytes]
"""A node's files that contain host names: its settings file and, if present, `HOSTS_FILE`."""


def at(node: Node, address: str) -> Node:
    """Return a copy of the node with a different address."""
    return replace(node, address=address)


async def files_of(hosts: Units, node: Node) -> Files:
    found = {name: await hosts.read(node, name) for name in (*hosts.settings_files(node), HOSTS_FILE)}
    return {name: content for name, content in found.items() if content is not None}


def called_hosts(access: Access | None) -> frozenset[str]:
    """Return the host names and addresses that Shardlift uses to connect to the cluster."""
    return frozenset(urlsplit(url).hostname or "" for url in (access.urls if access else ()))


async def new_names(hosts: Units, old: str, new: str, witness: Node, called: Collection[str]) -> dict[str, str]:
    """Map the old host's address and names to those of the new host.

    Each name maps to a name of the same form (short or qualified) that the host of `witness` can resolve, or else to
    the address. The old host can be down, unless `witness` runs on it.
    """
    used = {name for file, own in (await files_of(hosts, witness)).items() for name in host_names(own, file)}
    used |= {name for name in called if re.match(r"[A-Za-z][^:]*$", name)}
    there = await hosts.agent(at(witness, new)).survey(witness.address, "/", (("name", name) for name in sorted(used)))
    here = await hosts.agent(witness).survey(new, "/", (("name", name) for name in there.names))
    olds = {name for name, address in there.resolves if address == old}
    olds |= {*here.names} - {"localhost", *there.names} if witness.address == old else set()
    known = [name for name in there.names if (name, new) in here.resolves]

    def successor(name: str) -> str:
        return min(known, key=lambda one: ("." in one) != ("." in name), default=new)

    return {name: successor(name) for name in sorted(olds)} | {old: new}


@dataclass(frozen=True, slots=True)
class Move:
    """The move of one node to a new host.

    `model`: the node whose files are copied, which is the moving node itself unless its host is down. `files`: that
    node's current files. `names`: maps the old host's address and names to the new ones.
    """

    hosts: Units
    node: Node
    model: Node
    host: NewHost
    files: Files
    names: Mapping[str, str]
    arrival: Arrival
    access: Access | None

    @classmethod
    async def read(
        cls, hosts: Units, node: Node, host: NewHost, zone: str | None, *, model: Node, access: Access | None
    ) -> Move:
        """Read the files and host names needed for a move. `zone` is the new zone, or None to keep the current one."""
        files, names = await files_of(hosts, model), host.renamed
        listens = names
        if host.model or not host.names:
            listens = await new_names(hosts, model.address, host.address, model, called_hosts(access))
        zone = zone or node.zone
        arrival = Arrival(node.name, listens, host.zone_attribute, "" if zone == model.zone else zone)
        move = cls(hosts, node, model, host, files, names if host.model else listens, arrival, access)
        if not host.zone_attribute:  # the plan of an older release
            found = (name for name, one in move.settings.settings.items() if one.words == (model.zone,))
            attribute = next((name.removeprefix(ATTRIBUTE) for name in found if name.startswith(ATTRIBUTE)), "")
            move = replace(move, arrival=replace(arrival, attribute=attribute, zone=arrival.zone if attribute else ""))
        return move

    @property
    def settings(self) -> SettingsFile:
        (name,) = self.hosts.settings_files(self.node)
        return SettingsFile(self.files.get(name, b""), name)

    @property
    def new_files(self) -> Files:
        """The node's files, rewritten for its new host."""
        return {name: moved_file(own, name, self.names, self.arrival) for name, own in self.files.items()}

    async def footprint(self) -> Footprint:
        model, asked = self.model, list[Row]()
        address = f"[{model.address}]" if ":" in model.address else model.address
        for layer, file in certificate_files(self.settings).items():
            asked.append(
                ("certificate", file, f"{address}:{model.http_port if layer == HTTP else model.transport_port}")
            )
        return await self.hosts.agent(model).footprint(self.hosts.unit(model), [*asked, ("mentions", model.address)])

    async def findings(
        self, old: Footprint, nodes: Mapping[str, SettingsFile], served: Mapping[int, str] | None = None
    ) -> tuple[Finding, ...]:
        """Return findings about the node's new host.

        `nodes`: the settings of all nodes, by name. `served`: the certificates that a copy of the node served there, by
        port; available once the host has the node's files.
        """
        name, host = self.node.name, self.host.name
        new = await self.hosts.agent(at(self.node, self.host.address)).survey(self.model.address, "/", questions(old))
        if served is not None:  # by now the agent has verified whose data this is
            new = replace(new, paths={path: replace(one, filled=False) for path, one in new.paths.items()})
        layers = []
        for layer, file in certificate_files(self.settings).items():
            path, present = old.certificates.get(file, (file, ""))
            port = self.node.http_port if layer == HTTP else self.node.transport_port
            future = (served or {}).get(port) or new.certificates.get(path, present)
            layers.append(Served(layer, path, certificate_of(present), certificate_of(future)))
        refused = refusals(name, host, layers, self._callers(nodes), datetime.now(UTC))
        return *misfits(name, host, old, new), *self._unchangeable(old), *refused

    def _callers(self, nodes: Mapping[str, SettingsFile]) -> Callers:
        access = self.access
        checks = access is not None and not access.unverified and access.fingerprint is None
        pinned = x509.load_pem_x509_certificate(access.pinned_pem.encode()) if access and access.pinned_pem else None
        return Callers(self.arrival.listens, called_hosts(access) if checks else (), pinned, self.settings, nodes)

    def _unchangeable(self, old: Footprint) -> list[Finding]:
        """Return findings for the old zone or address in places that Shardlift does not rewrite."""
        found, name, host, settings = [], named(self.model.name), self.host.name, self.settings
        setting = ATTRIBUTE + self.arrival.attribute
        if self.arrival.zone and self.model.zone and setting not in settings.settings:
            reason, evidence = f"Shardlift cannot change the zone of {name}", f"{settings.name} has no {setting}"
            found.append(blocks(host, reason, evidence, "move that setting from the unit's command line to this file"))
        if files := [path for path in old.mentions if PurePosixPath(path).name not in self.files]:
            reason = f"{some(files)} of {name} will still contain the address {self.model.address}"
            found.append(
                warns(
                    host,
                    reason,
                    f"Shardlift changes only {some([*self.files])}",
                    "check whether the old address matters there",
                )
            )
        return found

    async def settle(self, key: str) -> None:
        """Install the node's release and files on the new host, skipping archives that are already staged."""
        hosts, model, there = self.hosts, self.model, at(self.node, self.host.address)
        release = hosts.release(self.node)
        package, version = str(release.engine), str(release.version)
        await hosts.stage(there, (await hosts.agent(model).installed(hosts.unit(model))).kind, package, version)
        facts, pieces = await hosts.agent(model).pack(key, hosts.unit(model))
        rows, staged = list(facts), await hosts.agent(there).staged(package, version)
        for piece in pieces:
            replaced = self.new_files if piece.kind == "config" else {}
            file = "piece-" + hashlib.sha256(repr((piece.sha256, replaced)).encode()).hexdigest()[:40]
            rows.append(("piece", piece.kind, piece.name if piece.kind in {"plugins", "bin"} else "-", file))
            if file not in staged:
                with TemporaryDirectory(prefix="shardlift-piece-") as folder:  # only this user can enter it
                    made, sent = Path(folder, "made"), Path(folder, "sent")
                    await self._fetch(key, piece, made)
                    await asyncio.to_thread(clean, made, sent, replaced)
                    await hosts.send(there, (package, version, file), sent)
        config = next(row[1] for row in facts if row[0] == "config")
        own = (PurePosixPath(config, file) for file in own_files(self.settings))
        rows += [
            ("own", str(one.relative_to(config))) for one in own if one.is_relative_to(config) and ".." not in one.parts
        ]
        await hosts.agent(there).settle(key, hosts.unit(self.node), package, version, rows)

    async def _fetch(self, key: str, piece: Piece, path: Path) -> None:
        agent, unit = self.hosts.agent(self.model), self.hosts.unit(self.model)
        try:
            with path.open("wb") as target:
                for part in range(-(-piece.size_bytes // PIECE_BYTES)):
                    await asyncio.to_thread(target.write, await agent.packed(key, unit, piece.sha256, part))
        except OSError as error:
            raise DriverError(
                f"Shardlift cannot buffer {piece.name} in {path.parent}: {error.strerror}",
                remedy="free up space on that disk, or point TMPDIR to a different one; then try again",
            ) from None
        if await asyncio.to_thread(digest, path) != piece.sha256:
            raise DriverError(f"{piece.name} of {self.model.name} was corrupted in transit", remedy="retry")
