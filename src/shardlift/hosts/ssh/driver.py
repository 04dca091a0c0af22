"""The SSH driver for adopted clusters. Extends `Units` with reboots and node moves."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from shardlift.errors import DriverError
from shardlift.hosts.activity import doing
from shardlift.hosts.agent.moves import SpareSeen
from shardlift.hosts.at_once import on_each
from shardlift.hosts.configuration.change import Change, decoded
from shardlift.hosts.configuration.moved_settings import HOSTS_FILE, moved_file, with_forced
from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.hosts.moving.move import Files, Move, at, called_hosts, files_of, new_names
from shardlift.hosts.protocol import Foreseen, HostUnreachableError, Machines
from shardlift.hosts.ssh.units import Units
from shardlift.model import Access, Finding, ForcedZones, InstanceType, NewHost, Node, Severity
from shardlift.model.host_programs import Purpose
from shardlift.model.installed_version import advise_reinstall_or_upgrade
from shardlift.system.deadlines import Deadline
from shardlift.text.remedy import advise, join_remedies

_PAUSE_S = 2.0
_WITHOUT_DATA = (InstanceType.MASTER, InstanceType.CLIENT)


@dataclass(eq=False, repr=False, kw_only=True)
class RemoteHosts(Units, Machines):
    """The driver for the hosts of one adopted cluster.

    When a node moves, its old host keeps all of its files, so the move can be reverted. `access`: how Shardlift
    connects to the cluster, which determines its requirements for node certificates.
    """

    access: Access | None = None

    async def survey(self, node: Node, host: str) -> NewHost:
        """Inspect a spare host. Raises DriverError if the node cannot move there."""
        model = await self._model(node)
        unit, release = self.unit(model), self.release(node)
        installed = await self.agent(model).installed(unit)
        if installed.package != release.engine:
            raise DriverError(
                f"the engine on {node.name} is installed from the package {installed.package}, and Shardlift can "
                f"only install the package {release.engine} on another host",
                remedy="prepare the host manually, and use --by-hand",
            )
        if installed.kind == "archive":
            raise DriverError(
                f"the engine on {node.name} is installed from an archive, and Shardlift can only install packages on "
                "another host",
                remedy="prepare the host manually, and use --by-hand",
            )
        version = installed.find_next_version(release.engine) or release.version
        if model is node and version != release.version:  # a failed move would start it on its old host
            raise DriverError(
                f"{node.name} cannot move: it runs {release.version}, and {version} is installed on its host",
                remedy=advise_reinstall_or_upgrade(node.cluster_id, release.engine, release.version, version),
            )
        await self.agent(model).require_programs(Purpose.MOVE_OUT, installed.kind)
        await self.agent_of(host).require_programs(Purpose.MOVE_IN | Purpose.INSTALL)
        (folder, *_) = await self.agent(model).data_folders(unit)
        found = await self.agent_of(host).survey(model.address, folder)  # no retries: the operator is waiting
        for address in (host, model.address):
            await self.agent_of(address).require_current("move a node safely")
        if problem := _unfit(found, str(release.engine), str(release.version)):
            raise DriverError(f"{node.name} cannot move to {host}: {problem[0]}", remedy=problem[1])
        if found.address != host:  # from now on, Shardlift connects there by the address
            await self.agent_of(found.address).survey(model.address, folder)
        names = await new_names(self, node.address, found.address, model, called_hosts(self.access))
        lent = "" if model is node else model.name
        return NewHost(host, node.address, found.address, found.free_bytes, lent, names=tuple(names.items()))

    async def _model(self, node: Node) -> Node:
        """Return the node to copy files from: the node itself, or a similar one if its host or installation is lost."""
        problem: DriverError | None = None
        for one in (node, *sorted(self._others(node), key=lambda other: other.roles != node.roles)):
            try:
                await self.agent_of(one.address).installed(self.unit(one))
            except DriverError as error:
                problem = problem or error
            else:
                return one
        assert problem is not None, "there is at least one node"
        raise problem

    async def foresee_moves(
        self, hosts: Mapping[str, NewHost], to_zones: Mapping[str, str], forced: ForcedZones | None
    ) -> Foreseen:
        nodes = {node.name: node for node in self._nodes}
        alive = [node for node in self._nodes if node.name not in hosts or not hosts[node.name].model]
        before = await self._files(alive)

        async def foresee(name: str) -> tuple[Move, tuple[Finding, ...]]:
            with doing(name, f"comparing it with {hosts[name].name}"):
                move = await self._move(nodes[name], hosts[name], to_zones.get(name))
                return move, await move.findings(await move.footprint(), _settings(before))

        found = await on_each(hosts, foresee)
        now, left = dict(before), dict[str, Files]()
        for move, _ in found:
            name = move.node.name
            own = now.pop(name, None)
            left |= {} if own is None else {name: own}
            own = own or now[move.model.name]
            now = {other: _renamed(files, move.names) for other, files in now.items()}
            now[name] = _renamed(own, move.names, move)
        if forced is not None:
            now = {name: self._forced(files, forced, to_zones) for name, files in now.items()}
        stay = {name: files for name, files in now.items() if name not in hosts} | left
        return Foreseen(
            tuple(finding for _, findings in found for finding in findings),
            {name: _diffs(before[name], files) for name, files in stay.items()},
            {move.node.name: _diffs(move.files, now[move.node.name]) for move, _ in found},
        )

    async def move_in(self, node: Node, host: NewHost, *, key: str, zone: str | None) -> None:
        move, release = await self._move(node, host, zone), self.release(node)
        with doing(node.name, f"installing {release.version} on {host.name}"):
            await move.settle(key)
        with doing(node.name, f"starting a copy of {node.name} on {host.name}"):
            rehearsal = await self.make_rehearser(at(node, host.address)).rehearse(
                self.unit(node), str(release.engine), str(release.version), {}, metadata=False
            )
        served = {int(address.rpartition(":")[2]): certificate for address, certificate in rehearsal.served}
        nodes = _settings(await self._files(self._others(node))) | {node.name: move.settings}
        found = await move.findings(await move.footprint(), nodes, served)
        if blocking := [one for one in found if one.severity is Severity.BLOCK]:  # clearer than the engine's error
            raise DriverError(
                f"{node.name} cannot move to {host.name}: {'; '.join(f'{x.reason} ({x.evidence})' for x in blocking)}",
                remedy=advise("{}; then try again", join_remedies("; ", (one.remedy for one in blocking))),
            )
        if rehearsal.starts is False:
            raise DriverError(
                f"a copy of {node.name} failed to start on {host.name}: {rehearsal.cause}",
                remedy=f"fix the cause on {host.name}, then try again",
            )

    async def follow_move(self, node: Node, host: NewHost, *, key: str) -> tuple[str, ...]:
        return await self._rewrite(self._others(node), key, lambda files: _renamed(files, host.renamed))

    async def follow_return(self, node: Node, host: NewHost, *, key: str) -> None:
        await self._rewrite(self._others(node), key, lambda files: _renamed(files, host.reverted))

    async def write_forced(self, forced: ForcedZones, to_zones: Mapping[str, str], *, key: str) -> tuple[str, ...]:
        async def write(node: Node) -> str:
            try:
                await self._rewrite([node], key, lambda files: self._forced(files, forced, to_zones))
            except DriverError as error:
                return f"the configuration of {node.name} may still have the old {forced.setting}: {error.message}"
            return ""

        return tuple(filter(None, await on_each(self._nodes, write)))

    def _forced(self, files: Files, forced: ForcedZones, to_zones: Mapping[str, str]) -> Files:
        zones = {to_zones.get(one.name, one.zone) for one in self._nodes if one.instance_type not in _WITHOUT_DATA}
        return {
            name: own if name == HOSTS_FILE else with_forced(own, name, forced, zones - {""})
            for name, own in files.items()
        }

    async def _move(self, node: Node, host: NewHost, zone: str | None) -> Move:
        model = next(one for one in self._nodes if one.name == host.model) if host.model else at(node, host.source)
        return await Move.read(self, node, host, zone, model=model, access=self.access)

    async def _files(self, nodes: Sequence[Node]) -> dict[str, Files]:
        found = await on_each(nodes, lambda node: files_of(self, node))
        return {node.name: files for node, files in zip(nodes, found, strict=True)}

    async def _rewrite(self, nodes: Sequence[Node], key: str, change: Callable[[Files], Files]) -> tuple[str, ...]:
        """Change the files of these nodes, and return the diffs."""

        async def rewrite(node: Node) -> tuple[str, ...]:
            before = await files_of(self, node)
            after = change(before)
            for name, content in after.items():
                if content != before[name]:
                    await self.agent(node).backup(key, self.unit(node))
                    await self.agent(node).write(key, self.unit(node), name, content)
            return _diffs(before, after)

        return tuple(diff for diffs in await on_each(nodes, rewrite) for diff in diffs)

    async def set_enabled(self, node: Node, *, key: str, enabled: bool) -> None:
        await self.agent(node).set_enabled(key, self.unit(node), enabled=enabled)

    async def reboot_problem(self, nodes: Collection[Node]) -> str | None:
        if self.access is not None and self.access.ssh is not None and self.access.ssh.machine:
            return "Shardlift itself is running on this machine"
        for node in nodes:
            if others := await self.agent(node).neighbours(self.unit(node)):
                return f"other engines are running on the host of {node.name}: {', '.join(others)}"
        return None

    async def reboot(self, node: Node, *, key: str, timeout_s: float) -> None:
        unit, deadline = self.unit(node), Deadline(timeout_s)
        while True:
            with suppress(HostUnreachableError):
                if await self.agent_of(node.address).reboot(key, unit):
                    return
            if deadline.missed():
                break
            await asyncio.sleep(_PAUSE_S)
        raise DriverError(
            f"the host of {node.name} did not come back within {timeout_s:.0f} s of its reboot",
            remedy="check its console, and start it; then try again",
        )

    def _others(self, node: Node) -> tuple[Node, ...]:
        return tuple(one for one in self._nodes if one.name != node.name)


def _unfit(found: SpareSeen, package: str, version: str) -> tuple[str, str] | None:
    """Return the reason and remedy if the host cannot receive a node, otherwise None."""
    if found.engines:
        return f"an engine is already running there ({', '.join(found.engines)})", "choose a host without one"
    if not found.address:
        return "it has no route to the other nodes", "install iproute2 on it, and check its network"
    others = [f"{name} {number}" for name, number in found.packages if (name, number) != (package, version)]
    if others:
        return f"it has {', '.join(others)}, and the node runs {package} {version}", "remove that package from it"
    return None


def _renamed(files: Files, names: Mapping[str, str], move: Move | None = None) -> Files:
    """Return the files with host names replaced. Pass `move` if they belong to the moving node."""
    return {name: moved_file(own, name, names, move.arrival if move else None) for name, own in files.items()}


def _settings(nodes: Mapping[str, Files]) -> dict[str, SettingsFile]:
    return {
        node: SettingsFile(own, name)
        for node, files in nodes.items()
        for name, own in files.items()
        if name != HOSTS_FILE
    }


def _diffs(before: Files, after: Files) -> tuple[str, ...]:
    changes = (Change.of(name, decoded(before[name]), decoded(content), ()) for name, content in after.items())
    return tuple(change.diff for change in changes if change.diff)
