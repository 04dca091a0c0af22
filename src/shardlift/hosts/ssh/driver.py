"""The SSH driver for adopted clusters. Extends `SystemdDriver` with reboots and node moves."""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from shardlift.errors import DriverError
from shardlift.hosts.activity import track_activity
from shardlift.hosts.agent.moves import SpareHostReport
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.configuration.change import ConfigChange, decode_config
from shardlift.hosts.configuration.moved_settings import rewrite_for_move, update_forced_zones
from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.hosts.protocol import AgentMismatchError, HostUnreachableError, MachineDriver, MovePreview
from shardlift.hosts.relocation.node_move import (
    Files,
    NodeMove,
    list_url_hosts,
    map_host_names,
    read_host_config_files,
    replace_address,
)
from shardlift.hosts.relocation.spare_host_checks import warn_about_dependent_units
from shardlift.hosts.ssh.systemd_driver import SystemdDriver
from shardlift.messages.remedy import advise, join_remedies
from shardlift.model import Access, Finding, ForcedZones, InstanceType, NewHost, Node, Severity
from shardlift.model.discovery import HOSTS_FILE
from shardlift.model.host_programs import Purpose
from shardlift.model.installed_version import advise_reinstall_or_upgrade
from shardlift.timing.deadlines import Deadline

_POLL_INTERVAL_S = 2.0
_NON_DATA_TYPES = (InstanceType.MASTER, InstanceType.CLIENT)


@dataclass(eq=False, repr=False, kw_only=True)
class SystemdMachineDriver(SystemdDriver, MachineDriver):
    """The driver for the hosts of one adopted cluster.

    When a node moves, its files stay on the old host, so the move can be reverted. `access` contains Shardlift's
    connection settings for the cluster. They determine which node certificates Shardlift accepts.
    """

    access: Access | None = None

    async def inspect_new_host(self, node: Node, host: str) -> NewHost:
        """Inspect a spare host. Raises DriverError if the node cannot move there."""
        source_node = await self._select_source_node(node)
        unit = self.get_unit(source_node)
        release = self.get_release(node)
        installed = await self.get_agent(source_node).fetch_installed_package(unit)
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
        if source_node is node and version != release.version:  # a failed move would start it on its old host
            raise DriverError(
                f"{node.name} cannot move: it runs {release.version}, and {version} is installed on its host",
                remedy=advise_reinstall_or_upgrade(node.cluster_id, release.engine, release.version, version),
            )
        await self.get_agent(source_node).require_programs(Purpose.MOVE_OUT, installed.kind)
        await self.get_host_agent(host).require_programs(Purpose.MOVE_IN | Purpose.INSTALL)
        (data_dir, *_) = await self.get_agent(source_node).list_data_dirs(unit)
        report = await self.get_host_agent(host).inspect_spare_host(
            source_node.address, data_dir
        )  # no retries: the operator is waiting
        if problem := _find_host_problem(report, str(release.engine), str(release.version)):
            raise DriverError(f"{node.name} cannot move to {host}: {problem[0]}", remedy=problem[1])
        if report.address != host:  # from now on, Shardlift connects there by the address
            await self.get_host_agent(report.address).inspect_spare_host(source_node.address, data_dir)
        names = await map_host_names(self, node.address, report.address, source_node, list_url_hosts(self.access))
        source_name = "" if source_node is node else source_node.name
        return NewHost(host, node.address, report.address, report.free_bytes, source_name, names=tuple(names.items()))

    async def _select_source_node(self, node: Node) -> Node:
        """Return the node whose files are copied to the new host.

        This is the moving node itself. If its host or installation is lost, a similar node is used instead.
        """
        problem: DriverError | None = None
        for candidate in (node, *sorted(self._list_other_nodes(node), key=lambda other: other.roles != node.roles)):
            try:
                await self.get_host_agent(candidate.address).fetch_installed_package(self.get_unit(candidate))
            except AgentMismatchError:
                raise
            except DriverError as error:
                problem = problem or error
            else:
                return candidate
        assert problem is not None, "there is at least one node"
        raise problem

    async def preview_moves(
        self, hosts: Mapping[str, NewHost], to_zones: Mapping[str, str], forced: ForcedZones | None
    ) -> MovePreview:
        nodes = {node.name: node for node in self._nodes}
        alive = [node for node in self._nodes if node.name not in hosts or not hosts[node.name].model]
        before = await self._read_files(alive)

        async def preview_move(name: str) -> tuple[NodeMove, tuple[Finding, ...]]:
            with track_activity(name, f"comparing it with {hosts[name].name}"):
                move = await self._plan_move(nodes[name], hosts[name], to_zones.get(name))
                findings = await move.check_new_host(await move.fetch_footprint(), _parse_settings_files(before))
                units = () if hosts[name].model else await self.list_dependent_units(nodes[name])
                return move, (*findings, *warn_about_dependent_units(name, units))

        previews = await map_concurrently(hosts, preview_move)
        now = dict(before)
        old_host_files = dict[str, Files]()
        for move, _ in previews:
            name = move.node.name
            node_files = now.pop(name, None)
            old_host_files |= {} if node_files is None else {name: node_files}
            node_files = node_files or now[move.source_node.name]
            now = {other: _replace_host_names(files, move.names) for other, files in now.items()}
            now[name] = _replace_host_names(node_files, move.names, move)
        if forced is not None:
            now = {name: self._apply_forced_zones(files, forced, to_zones) for name, files in now.items()}
        stay = {name: files for name, files in now.items() if name not in hosts} | old_host_files
        return MovePreview(
            tuple(finding for _, findings in previews for finding in findings),
            {name: _diff_files(before[name], files) for name, files in stay.items()},
            {move.node.name: _diff_files(move.files, now[move.node.name]) for move, _ in previews},
        )

    async def prepare_new_host(self, node: Node, host: NewHost, *, task_id: str, zone: str | None) -> str:
        move = await self._plan_move(node, host, zone)
        release = self.get_release(node)
        with track_activity(node.name, f"installing {release.version} on {host.name}"):
            await move.install_on_new_host(task_id)
        with track_activity(node.name, f"starting a copy of {node.name} on {host.name}"):
            rehearsal = await self.make_rehearser(replace_address(node, host.address)).rehearse_start(
                self.get_unit(node), str(release.engine), str(release.version), {}, metadata=False
            )
        served = {
            int(address.rpartition(":")[2]): certificate for address, certificate in rehearsal.served_certificates
        }
        nodes = _parse_settings_files(await self._read_files(self._list_other_nodes(node))) | {node.name: move.settings}
        findings = await move.check_new_host(await move.fetch_footprint(), nodes, served)
        if blocking := [
            finding for finding in findings if finding.severity is Severity.BLOCK
        ]:  # clearer than the engine's error
            raise DriverError(
                f"{node.name} cannot move to {host.name}: {'; '.join(f'{x.reason} ({x.evidence})' for x in blocking)}",
                remedy=advise("{}; then try again", join_remedies("; ", (finding.remedy for finding in blocking))),
            )
        if rehearsal.starts is False:
            raise DriverError(
                f"a copy of {node.name} failed to start on {host.name}: {rehearsal.cause}",
                remedy=f"fix the cause on {host.name}, then try again",
            )
        return rehearsal.problem

    async def update_seed_hosts(self, node: Node, host: NewHost, *, task_id: str) -> tuple[str, ...]:
        return await self._rewrite_files(
            self._list_other_nodes(node), task_id, lambda files: _replace_host_names(files, host.name_map)
        )

    async def revert_seed_hosts(self, node: Node, host: NewHost, *, task_id: str) -> None:
        await self._rewrite_files(
            self._list_other_nodes(node), task_id, lambda files: _replace_host_names(files, host.reverse_name_map)
        )

    async def write_forced_zones(
        self, forced: ForcedZones, to_zones: Mapping[str, str], *, task_id: str
    ) -> tuple[str, ...]:
        async def update_node(node: Node) -> str:
            try:
                await self._rewrite_files(
                    [node], task_id, lambda files: self._apply_forced_zones(files, forced, to_zones)
                )
            except DriverError as error:
                return f"the configuration of {node.name} may still have the old {forced.setting}: {error.message}"
            return ""

        return tuple(filter(None, await map_concurrently(self._nodes, update_node)))

    def _apply_forced_zones(self, files: Files, forced: ForcedZones, to_zones: Mapping[str, str]) -> Files:
        zones = {
            to_zones.get(node.name, node.zone) for node in self._nodes if node.instance_type not in _NON_DATA_TYPES
        }
        return {
            name: content if name == HOSTS_FILE else update_forced_zones(content, name, forced, zones - {""})
            for name, content in files.items()
        }

    async def _plan_move(self, node: Node, host: NewHost, zone: str | None) -> NodeMove:
        source_node = (
            next(member for member in self._nodes if member.name == host.model)
            if host.model
            else replace_address(node, host.source)
        )
        return await NodeMove.from_hosts(self, node, host, zone, source_node=source_node, access=self.access)

    async def _read_files(self, nodes: Sequence[Node]) -> dict[str, Files]:
        files = await map_concurrently(nodes, lambda node: read_host_config_files(self, node))
        return {node.name: files for node, files in zip(nodes, files, strict=True)}

    async def _rewrite_files(
        self, nodes: Sequence[Node], task_id: str, change: Callable[[Files], Files]
    ) -> tuple[str, ...]:
        """Apply the `change` function to each node's configuration files, and return the diffs."""

        async def rewrite_node_files(node: Node) -> tuple[str, ...]:
            before = await read_host_config_files(self, node)
            after = change(before)
            for name, content in after.items():
                if content != before[name]:
                    await self.get_agent(node).back_up_config(task_id, self.get_unit(node))
                    await self.get_agent(node).write_config_file(task_id, self.get_unit(node), name, content)
            return _diff_files(before, after)

        return tuple(diff for diffs in await map_concurrently(nodes, rewrite_node_files) for diff in diffs)

    async def set_enabled(self, node: Node, *, task_id: str, enabled: bool) -> None:
        await self.get_agent(node).set_enabled(task_id, self.get_unit(node), enabled=enabled)

    async def find_reboot_problem(self, nodes: Collection[Node]) -> str | None:
        if self.access is not None and self.access.ssh is not None and self.access.ssh.machine:
            return "Shardlift itself is running on this machine"
        for node in nodes:
            if others := await self.get_agent(node).list_other_engines(self.get_unit(node)):
                return f"other engines are running on the host of {node.name}: {', '.join(others)}"
        return None

    async def reboot(self, node: Node, *, task_id: str, timeout_s: float) -> None:
        unit = self.get_unit(node)
        deadline = Deadline(timeout_s)
        while True:
            with suppress(HostUnreachableError):
                if await self.get_host_agent(node.address).reboot(task_id, unit):
                    return
            if deadline.has_expired():
                break
            await asyncio.sleep(_POLL_INTERVAL_S)
        raise DriverError(
            f"the host of {node.name} did not come back within {timeout_s:.0f} s of its reboot",
            remedy="check its console, and start it; then try again",
        )

    def _list_other_nodes(self, node: Node) -> tuple[Node, ...]:
        return tuple(other for other in self._nodes if other.name != node.name)


def _find_host_problem(report: SpareHostReport, package: str, version: str) -> tuple[str, str] | None:
    """Return the reason and remedy if the host cannot receive a node, otherwise None."""
    if report.engines:
        return f"an engine is already running there ({', '.join(report.engines)})", "choose a host without one"
    if not report.address:
        return "it has no route to the other nodes", "install iproute2 on it, and check its network"
    others = [f"{name} {number}" for name, number in report.packages if (name, number) != (package, version)]
    if others:
        return f"it has {', '.join(others)}, and the node runs {package} {version}", "remove that package from it"
    return None


def _replace_host_names(files: Files, names: Mapping[str, str], move: NodeMove | None = None) -> Files:
    """Return the files with host names replaced. Pass `move` if they belong to the moving node."""
    return {
        name: rewrite_for_move(content, name, names, move.destination if move else None)
        for name, content in files.items()
    }


def _parse_settings_files(nodes: Mapping[str, Files]) -> dict[str, SettingsFile]:
    return {
        node: SettingsFile(content, name)
        for node, files in nodes.items()
        for name, content in files.items()
        if name != HOSTS_FILE
    }


def _diff_files(before: Files, after: Files) -> tuple[str, ...]:
    changes = (
        ConfigChange.from_texts(name, decode_config(before[name]), decode_config(content), ())
        for name, content in after.items()
    )
    return tuple(change.diff for change in changes if change.diff)
