"""Releases, rehearsals and configuration for systemd-managed nodes installed from a package or an archive."""

# ruff: noqa: ARG002  # the protocol names the arguments

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import date
from functools import partial
from pathlib import Path

from shardlift.errors import DriverError, NotFoundError
from shardlift.hosts.activity import track_activity
from shardlift.hosts.agent.compatibility import OutdatedAgentError
from shardlift.hosts.agent.driver import POLL_INTERVAL_S, summarize_changes
from shardlift.hosts.agent.node import AgentResponse, UnitState, get_loop_time
from shardlift.hosts.agent.programs import MissingProgramsError
from shardlift.hosts.agent.rollback_driver import AgentRollbackDriver, make_rollback_key
from shardlift.hosts.agent.systemd import PART_BYTES, HostAgent, JobState
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.configuration.change import ConfigChange
from shardlift.hosts.configuration.jvm_options import JVM_OPTIONS_FILE, LOG4J_FILE, merge_defaults
from shardlift.hosts.configuration.translation import EngineRelease, translate_settings
from shardlift.hosts.protocol import (
    CannotRevertError,
    ConfigRestoreResult,
    EngineProcess,
    HostUnreachableError,
    RevertDriver,
    Sandbox,
)
from shardlift.hosts.relocation.transport_certificates import list_transport_certificates
from shardlift.hosts.ssh.discovery_config import read_unit_discovery
from shardlift.hosts.ssh.original_release import OriginalReleases
from shardlift.hosts.ssh.rehearsal import UnitRehearser, rehearse_from_rollback_data, run_upgrade_rehearsal
from shardlift.hosts.ssh.sandbox import UnitSandbox
from shardlift.hosts.ssh.startup_settings import read_unit_settings
from shardlift.images.archive import compute_file_sha256, is_gzip
from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, HostReport, Image, InstalledPackage, Node, Rehearsal, Version
from shardlift.model.discovery import DiscoveryConfig
from shardlift.model.host_programs import Purpose
from shardlift.model.system_indices import StartupSettings
from shardlift.timing.deadlines import Deadline

_START_TIMEOUT_S = 20.0  # from the start request until systemd reports a process
_PRE_START_TIMEOUT_S = 900.0  # the same, while ExecStartPre= commands are running
_INSTALL_TIMEOUT_S = 1800.0
_REBOOTS_MAX = 2  # during one installation
_REVERT_STOP_S = 60.0  # the node has already failed and is not in the cluster
_DEFAULTS = (JVM_OPTIONS_FILE, LOG4J_FILE)
_RELEASES = frozenset({"deb", "rpm", "tar"})
_NEW_CONFIG_SUFFIXES = (".dpkg-dist", ".rpmnew")


@dataclass(eq=False, repr=False)
class SystemdDriver(AgentRollbackDriver, RevertDriver):
    """A driver for nodes that run as systemd units.

    `_units`: each node's unit, by node name. `agent_of` returns the agent for a host address.
    """

    inspects = True

    _nodes: Collection[Node]
    _units: Mapping[str, str]
    agent_of: Callable[[str], HostAgent]
    _catalog: ImageCatalog
    _images: ImageStore

    def __post_init__(self) -> None:
        self._nodes = tuple(self._nodes)
        self._hosts = {node.address: node for node in self._nodes}
        self._defaults: dict[tuple[str, Version, str], bytes] = {}  # packaged default files, by node
        self._kinds: dict[str, str] = {}  # deb, rpm or archive, by node
        self._originals = OriginalReleases(self._catalog, self._images)
        self._host_locks = defaultdict[str, asyncio.Lock](asyncio.Lock)  # one installation per host at a time

    async def inspect_hosts(self, nodes: Collection[Node], rehearse: Image | None = None) -> Mapping[str, HostReport]:
        """Inspect all hosts in parallel. Nodes that share a host are rehearsed one at a time."""
        host_locks = defaultdict[str, asyncio.Lock](asyncio.Lock)

        async def inspect_node(node: Node) -> HostReport:
            with track_activity(node.name, "reading its installation and package repositories"):
                seen = await self.agent_of(node.address).inspect_host(self.get_unit(node))
                seen = replace(seen, sendable=self._images.extras.list_files(str(self.get_release(node).engine)))
                changes = await self._originals.find_changes(self.agent_of(node.address), seen)
            report = replace(seen, home_changes=changes)
            if self._is_version_replaced(node, report.installed):
                async with host_locks[node.address]:
                    problem = await self._find_restore_problem(node, report.installed, rehearse=rehearse is not None)
                report = replace(report, cannot_restore=problem)
            if rehearse is None or self._has_release(node, rehearse):
                return report
            if report.installed.package != rehearse.engine:  # it would fetch the wrong package; the check blocks
                return report
            if report.missing_programs.select(Purpose.INSTALL):  # the check blocks
                return report
            async with host_locks[node.address]:
                with track_activity(node.name, f"rehearsing the start with {rehearse.reference}") as activity:
                    rehearsal = await self._rehearse_upgrade(node, report, rehearse)
                    if rehearsal.earlier:
                        activity.what = f"reusing the earlier rehearsal of {rehearse.reference}: nothing has changed"
                    elif rehearsal.start_s is not None:
                        activity.what += f" (the copy started in {rehearsal.start_s:.0f} s)"
            return replace(report, rehearsal=rehearsal)

        return {
            node.name: report for node, report in zip(nodes, await map_concurrently(nodes, inspect_node), strict=True)
        }

    async def _find_restore_problem(
        self, node: Node, installed: InstalledPackage, *, rehearse: bool
    ) -> tuple[str, str] | None:
        """Check that the running version can be restored after its package has been replaced on the host.

        Returns the cause and remedy of a problem, or None. The replacement package's install scripts may have converted
        the keystore or edited settings. Detecting that takes a test start, which runs only if `rehearse` is true.
        """
        agent = self.get_agent(node)
        unit = self.get_unit(node)
        release = self.get_release(node)
        package = str(release.engine)
        version = str(release.version)
        try:
            await agent.require_restorable(unit, version)
            if not rehearse or installed.kind == "archive" or installed.package != package:
                return None
            with track_activity(
                node.name, f"rehearsing the start with {package}:{version}, which is no longer installed"
            ):
                await self.stage_package(node, installed.kind, package, version)
                result = await self.make_rehearser(node).rehearse_start(unit, package, version, {})
        except HostUnreachableError:
            raise
        except DriverError as error:
            return error.message.removeprefix(f"{agent.host.name}: "), error.remedy or "fix that"
        if result.starts is not False:
            return None
        cause = f"{version} no longer starts with the node's files: {result.cause}"
        return cause, "restore the files that were changed when its package was replaced"

    async def inspect_startup(self, nodes: Collection[Node]) -> Mapping[str, HostReport]:
        async def inspect_node(node: Node) -> HostReport:
            agent = self.agent_of(node.address)  # no retries, because the host may be down
            try:
                with track_activity(node.name, "checking the requirements for its next start"):
                    report = await agent.inspect_startup(self.get_unit(node))
                    content = (
                        await agent.read_config_file(self.get_unit(node), *self.list_settings_files(node))
                        if report.certificates
                        else None
                    )
            except MissingProgramsError as error:
                return HostReport(unreachable_reason=error.message, missing_programs=error.missing)
            except DriverError as error:
                return HostReport(
                    unreachable_reason=error.explanation,
                    cannot_empty=(error.message, str(error.remedy)) if isinstance(error, OutdatedAgentError) else None,
                )
            files = await asyncio.to_thread(list_transport_certificates, content, report.config) if content else ()
            return replace(report, transport_certificates=files)

        return {
            node.name: report for node, report in zip(nodes, await map_concurrently(nodes, inspect_node), strict=True)
        }

    async def read_discovery_config(self, node: Node) -> DiscoveryConfig:
        return await read_unit_discovery(
            self.agent_of(node.address), self.get_unit(node), *self.list_settings_files(node)
        )

    async def read_startup_settings(self, node: Node) -> StartupSettings:
        return await read_unit_settings(self.agent_of(node.address), self.get_unit(node))

    async def _rehearse_upgrade(self, node: Node, report: HostReport, image: Image) -> Rehearsal:
        """Test-start a copy of the node with the image and its translated configuration."""
        edited = [path.removeprefix(f"{report.config}/") for path in report.edited]
        try:
            changes = await self._plan_config_changes(node, image, _list_files_to_merge(report.installed.kind, edited))
        except HostUnreachableError:
            raise
        except DriverError as error:  # the file needs an operator's decision
            return Rehearsal(starts=False, cause=error.explanation)
        files = {name: change.content for name, change in changes.items()}
        current = None if self._is_version_replaced(node, report.installed) else report.installed.version
        result = await run_upgrade_rehearsal(self.make_rehearser(node), self.get_unit(node), current, image, files)
        links = (
            f"{name} is a symbolic link, and will be replaced by an edited copy"
            for name in report.linked
            if name in files
        )
        return replace(
            result,
            changes=(*(note for change in changes.values() for note in change.notes), *links),
            diffs=tuple(change.diff for change in changes.values() if change.diff),
        )

    def make_rehearser(self, node: Node) -> UnitRehearser:
        return UnitRehearser(self.get_agent(node), *self.list_settings_files(node), node.roles)

    def get_sandbox(self, node: Node, *, key: str) -> Sandbox:
        async def stage_release(image: Image, kind: str, edited: Collection[str]) -> dict[str, bytes]:
            await self._stage_release(image, node)
            return {
                name: change.content
                for name, change in (
                    await self._plan_config_changes(node, image, _list_files_to_merge(kind, edited))
                ).items()
            }

        return UnitSandbox(self.agent_of(node.address), self.get_unit(node), key, stage_release)

    async def _plan_config_changes(self, node: Node, image: Image, keeps: Collection[str]) -> dict[str, ConfigChange]:
        """Return the configuration changes that the node needs for the image, by file name.

        Both the rehearsal and the upgrade use this result. Files that are already up to date are omitted. `keeps` lists
        the default configuration files that no package manager replaces, so the new defaults are merged into them here.
        """
        source = self.get_release(node)
        settings = f"{image.engine}.yml"
        changes: dict[str, ConfigChange] = {}
        for name in (settings, *keeps):
            content = await self.read_config_file(node, name)
            if content is None:
                continue
            if name == settings:
                change = await asyncio.to_thread(translate_settings, content, source, _to_release(image))
            else:
                change = await self._merge_defaults(node, image, name, content)
            changes |= {name: change} if change.content != content else {}
        return changes

    async def _merge_defaults(self, node: Node, image: Image, name: str, content: bytes) -> ConfigChange:
        """Merge the image's defaults into a configuration file, keeping the operator's changes."""
        source = self.get_release(node)
        old = await self._read_default_config(node, source.version, name)
        new = await self._read_default_config(node, image.version, name)
        fit = partial(merge_defaults, name, content, new, old=source if old is None else old)
        oldest = fit(image.java_min)
        newest = fit(image.java_max)
        if oldest == newest:  # query the host's Java version only if it affects the result
            return newest
        return fit(_predict_java_version(await self.get_agent(node).inspect_host(self.get_unit(node)), image))

    async def _read_default_config(self, node: Node, version: Version, name: str) -> bytes | None:
        unit = self.get_unit(node)
        package = str(self.get_release(node).engine)
        file = node.name, version, name
        content = self._defaults.get(file) or await self.get_agent(node).read_default_config(
            unit, package, str(version), name
        )
        if content:
            self._defaults[file] = content
        return content

    async def prepare_image(self, image: Image) -> None:
        """Stage the release and plugins on all hosts, so that nothing is missing after a node has stopped.

        Packages come from the host's own repository if possible, and are uploaded otherwise.
        """

        async def prepare_host(node: Node) -> None:
            try:
                await self._stage_release(image, node)
                await self._stage_originals(image, node)
            except HostUnreachableError:
                raise
            except DriverError:  # the hosts have not been checked yet, so report a missing program first
                await self.get_agent(node).require_programs(Purpose.INSTALL, self._kinds.get(node.name, ""))
                raise

        await map_concurrently(
            [node for node in self._hosts.values() if not self._has_release(node, image)], prepare_host
        )

    async def _stage_release(self, image: Image, node: Node) -> None:
        package = str(image.engine)
        version = str(image.version)
        unit = self.get_unit(node)
        with track_activity(node.name, f"downloading {image.reference}"):
            kind = self._kinds[node.name] = (await self.get_agent(node).fetch_installed_package(unit)).kind
            staged = await self.get_agent(node).list_staged_files(package, version)
            names = {name for of, name in self._images.extras.list_files(package) if of == version} - staged - _RELEASES
            if names:
                names &= {plugin.name for plugin in await self.get_agent(node).list_plugins(unit)}
            files = {name: self._images.extras.find(image.reference, name) for name in names}
            if not staged & _RELEASES:
                if kind == "archive":
                    files["tar"] = archive = await asyncio.to_thread(self._images.pull_tar_archive, image)
                    if await asyncio.to_thread(is_gzip, archive):
                        await self.get_agent(node).require_safe_protocol("unpack a compressed archive")
                else:
                    await self.stage_package(node, kind, package, version)
            for name, path in files.items():
                if path is not None:
                    await self.upload_file(node, (package, version, name), path)
            # The host may have to decompress the whole release for these files. No stopped node should wait for that.
            for name in _DEFAULTS if kind == "archive" else (JVM_OPTIONS_FILE,):
                await self._read_default_config(node, image.version, name)

    async def _stage_originals(self, image: Image, node: Node) -> None:
        """Stage what the agent needs of the installed release to identify the operator's files and certificates."""
        agent = self.get_agent(node)
        unit = self.get_unit(node)
        installed = await agent.fetch_installed_package(unit)
        if installed.package != image.engine or installed.version == str(image.version):
            return
        if installed.kind == "archive":
            await self._originals.stage_archive(agent, installed)
            return
        with suppress(OutdatedAgentError):  # the check reports the files as unchecked
            if await agent.stage_trust_store(unit) and await self._stage_installed_package(node, installed):
                await agent.stage_trust_store(unit)

    async def _stage_installed_package(self, node: Node, installed: InstalledPackage) -> bool:
        """Stage the package, or return False if it is available nowhere, which the check reports."""
        is_added = self._images.extras.find(f"{installed.package}:{installed.version}", installed.kind) is not None
        if (
            not is_added
            and installed.version not in (await self.get_agent(node).inspect_host(self.get_unit(node))).offered
        ):
            return False
        with track_activity(node.name, f"downloading {installed.package}:{installed.version} for its trust store"):
            await self.stage_package(node, installed.kind, installed.package, installed.version)
        return True

    async def stage_package(self, node: Node, kind: str, package: str, version: str) -> None:
        """Download a package on the host. If that fails, upload the copy that the operator added to Shardlift."""
        try:
            await self.get_agent(node).stage_package(package, version)
        except HostUnreachableError:
            raise
        except DriverError:
            path = self._images.extras.find(f"{package}:{version}", kind)
            if path is None:
                raise
            await self.upload_file(node, (package, version, kind), path)

    async def upload_file(self, node: Node, file: tuple[str, str, str], path: Path) -> None:
        """Upload a file in parts. After a lost connection, the current part is sent again.

        `file` is the `(package, version, name)` tuple by which the host agent identifies the upload.
        """
        part = 0
        with path.open("rb") as source:
            while content := await asyncio.to_thread(source.read, PART_BYTES):
                await self.get_agent(node).upload_part(*file, part, content)
                part += 1
        sha256 = await asyncio.to_thread(compute_file_sha256, path)
        await self.get_agent(node).finish_upload(*file, sha256)

    async def is_image_ready(self, image: Image, node: Node | None = None) -> bool:
        async def is_host_ready(node: Node) -> bool:
            staged = await self.get_agent(node).list_staged_files(str(image.engine), str(image.version))
            return self._has_release(node, image) or bool(staged & _RELEASES)

        return all(
            await map_concurrently(self._hosts.values(), is_host_ready) if node is None else [await is_host_ready(node)]
        )

    async def read_build_date(self, node: Node, image: Image) -> date | None:
        return await self.get_agent(node).read_build_date(str(image.engine), str(image.version))

    async def start(self, node: Node, *, bootstrap: tuple[str, ...] = ()) -> EngineProcess:
        unit = self.get_unit(node)
        with suppress(DriverError):  # systemd starts no unit twice, so a failed query must not keep the node down
            if (process := (await self.agent_of(node.address).fetch_process(unit)).running_process) is not None:
                return process
        await self.get_agent(node).start(unit)
        start_s = get_loop_time()
        while True:
            waited_s = get_loop_time() - start_s
            status = await self.get_agent(node).fetch_process(unit)
            if (process := status.running_process) is not None:
                return process
            prepares = status.state is UnitState.STARTING and status.result == "success"
            if status.state is UnitState.FAILED or waited_s > (_PRE_START_TIMEOUT_S if prepares else _START_TIMEOUT_S):
                cause = ""
                with suppress(DriverError):  # the engine may have exited before the first query saw its process
                    cause = await self.explain_exit(node)
                failed = f"{unit} failed to start on {node.name} (systemd reports {status.state}, {status.result})"
                raise DriverError(
                    f"{failed}: {cause}" if cause else failed,
                    remedy=advise("run `journalctl -u {}` on the host, fix the cause, then try again", unit),
                )
            await asyncio.sleep(POLL_INTERVAL_S)

    async def explain_exit(self, node: Node) -> str:
        return await self.get_agent(node).explain_exit(self.get_unit(node))

    async def leave_note(self, node: Node, lines: Sequence[str], *, key: str) -> None:
        await self.get_agent(node).write_note(key, self.get_unit(node), lines)

    async def confirm_data_paths(self, node: Node, *, key: str, node_id: str) -> None:
        await self.get_agent(node).confirm_data_paths(key, self.get_unit(node), node_id)

    async def is_host_maintenance_done(self, node: Node, *, key: str, script: bool, reboot: bool) -> bool:
        if reboot and not await self.get_agent(node).has_rebooted(key, self.get_unit(node)):
            return False
        return await super().is_host_maintenance_done(node, key=key, script=script, reboot=False)

    async def fetch_image_id(self, node: Node) -> str | None:
        installed = await self.get_agent(node).fetch_installed_package(self.get_unit(node))
        if installed.state != "installed":
            return None
        reference = f"{installed.package}:{installed.version}"
        release = self.get_release(node)
        if (
            installed.package != release.engine
        ):  # such as wazuh-indexer, which has its own versions and is never changed
            return node.image_id
        try:
            return self._catalog.find(reference).id
        except NotFoundError:  # the installed release may not be in the catalog
            return reference

    async def fetch_installed_version(self, node: Node) -> Version | None:
        return (await self.get_agent(node).fetch_installed_package(self.get_unit(node))).find_next_version(
            self.get_release(node).engine
        )

    async def find_replaced_version(self, node: Node) -> str:
        installed = await self.get_agent(node).fetch_installed_package(self.get_unit(node))
        return str(self.get_release(node).version) if self._is_version_replaced(node, installed) else ""

    def _is_version_replaced(self, node: Node, installed: InstalledPackage) -> bool:
        """Whether the installed version differs from the one that the node reported before the task."""
        release = self.get_release(node)
        return installed.find_next_version(release.engine) not in {None, release.version}

    async def switch_image(self, node: Node, image: Image, *, key: str, fresh_data: bool) -> bool:
        """Install the staged package, unless the node has this release already."""
        if fresh_data:
            await self.get_agent(node).move_data_aside(key, self.get_unit(node))
        if self._has_release(node, image):
            return fresh_data
        install = partial(self._install_package, node, str(image.engine), str(image.version), key)
        async with self._host_locks[node.address]:
            is_new = await install()
            if sum(other.address == node.address for other in self._nodes) > 1:
                await install()  # after a crash, the first call may only have waited for another node's job
        return is_new

    async def _install_package(self, node: Node, package: str, version: str, key: str) -> bool:
        """Install a staged version, retrying after a reboot. Return False if it was already installed."""
        install = partial(self.get_agent(node).start_installation, key, self.get_unit(node), package, version)
        is_new = await install()
        deadline = Deadline(_INSTALL_TIMEOUT_S)
        interrupted = 0
        while True:
            job = await self.get_agent(node).poll_installation(key)
            if job.state is JobState.DONE:
                return is_new
            if job.state is JobState.INTERRUPTED and interrupted < _REBOOTS_MAX:
                interrupted += 1
                await install()
                continue
            if job.state is not JobState.RUNNING or deadline.has_expired():
                raise DriverError(
                    f"{package}:{version} is not installed on {node.name}: {job.failure or job.state}",
                    remedy=job.remedy or "try again: Shardlift repeats the installation, and repairs the package",
                )
            await asyncio.sleep(POLL_INTERVAL_S)

    async def restore_config(
        self, node: Node, image: Image, *, key: str, zone: str | None = None
    ) -> ConfigRestoreResult:
        """Update the operator-edited configuration files for the target release.

        Installing the package has already replaced the unmodified files. The engine cannot be started until this method
        finishes.
        """
        try:
            changes = await self._write_config_changes(node, image, key)
        finally:  # also if a file needs the operator's decision, because they must be able to start the engine
            outcome = await self.get_agent(node).finish_configuration(key, self.get_unit(node))
        kept = tuple(
            name.removesuffix(end) for name in outcome.proposed for end in _NEW_CONFIG_SUFFIXES if name.endswith(end)
        )
        return replace(summarize_changes(changes, kept), notes=outcome.notes)

    async def _write_config_changes(self, node: Node, image: Image, key: str) -> list[ConfigChange]:
        """Write all files that need a change, and return the changes."""
        unit = self.get_unit(node)
        if self._has_release(node, image):
            return await self.remove_bootstrap_setting(node, image, key=key)
        keeps: tuple[str, ...] = _DEFAULTS
        if (self._kinds.get(node.name) or (await self.get_agent(node).fetch_installed_package(unit)).kind) != "archive":
            # The package manager has replaced this file, unless an operator had edited it. It may append lines.
            saved = await self.get_agent(node).read_backup_file(key, unit, JVM_OPTIONS_FILE)  # empty for a link
            current = await self.read_config_file(node, JVM_OPTIONS_FILE)
            keeps = (JVM_OPTIONS_FILE,) if saved is not None and current and current.startswith(saved) else ()
        changes = await self._plan_config_changes(node, image, keeps)
        for name, change in changes.items():
            await self.get_agent(node).write_config_file(key, unit, name, change.content)
        return list(changes.values())

    async def check_installation(self, node: Node, image: Image, *, key: str) -> None:
        if not self._has_release(node, image):
            await self.get_agent(node).run_preflight_check(
                key, self.get_unit(node), str(image.engine), str(image.version)
            )

    async def is_unchanged(self, node: Node, *, key: str) -> bool:
        job = await self.get_agent(node).poll_installation(key)
        if job.incomplete or job.state not in {JobState.NONE, JobState.FAILED}:
            return False
        installed = await self.get_agent(node).fetch_installed_package(self.get_unit(node))
        return (installed.version, installed.state) == (str(self.get_release(node).version), "installed")

    async def _prepare_restore(self, node: Node, package: str, version: str, key: str) -> None:
        """Stage the old release and check that it can be installed, without modifying the node."""
        installed = await self.get_agent(node).fetch_installed_package(self.get_unit(node))
        try:
            if installed.kind != "archive":  # its old programs are still there
                await self.stage_package(node, installed.kind, package, version)
        except DriverError:
            if (installed.version, installed.state) != (version, "installed"):  # otherwise only a repair needs it
                raise
        await self.get_agent(node).run_preflight_check(key, self.get_unit(node), package, version)

    async def revert(self, node: Node, *, key: str) -> str:
        """Restore the old release and its configuration. The node keeps its data."""
        release = self.get_release(node)
        package = str(release.engine)
        version = str(release.version)
        try:
            await self._prepare_restore(node, package, version, key)
        except HostUnreachableError:
            raise
        except DriverError as error:
            raise CannotRevertError(error.message, remedy=error.remedy) from None
        if not await self.get_agent(node).start_revert(key, self.get_unit(node)):
            raise CannotRevertError("it also failed to start before")
        await self.stop(node, timeout_s=_REVERT_STOP_S)
        await self._install_package(node, package, version, key)
        await self.start(node)
        return f"{package}:{version}"

    async def prepare_rejection(self, node: Node, image: Image, *, upgrade: str) -> None:
        await self.get_agent(node).require_programs(Purpose.INSTALL)
        await self.get_agent(node).require_revertible(upgrade, self.get_unit(node))
        await self._prepare_restore(node, str(image.engine), str(image.version), upgrade)

    async def revert_canary(self, node: Node, image: Image, *, key: str, upgrade: str) -> ConfigRestoreResult:
        """Restore the pre-upgrade backup, then empty the data directories.

        If an error occurs before the restore begins, the node is left unchanged.
        """
        agent = self.get_agent(node)
        unit = self.get_unit(node)
        await self._install_package(node, str(image.engine), str(image.version), upgrade)
        changes = await self.remove_bootstrap_setting(node, image, key=upgrade)
        await agent.move_data_aside(key, unit)
        await agent.finish_configuration(upgrade, unit)
        return summarize_changes(changes)

    async def rehearse_rollback(self, node: Node, *, key: str) -> Rehearsal:
        async with self._host_locks[node.address]:
            try:
                with track_activity(node.name, "rehearsing the rollback"):
                    return await rehearse_from_rollback_data(
                        self.make_rehearser(node), self.get_unit(node), make_rollback_key(key, node)
                    )
            finally:
                with suppress(DriverError):
                    await self.agent_of(node.address).clean_up("no-task")

    def _require_package(self, response: AgentResponse) -> None:
        for kind, package, version in response.get_rows("lacks"):
            if self._images.extras.find(f"{package}:{version}", kind) is None:
                raise DriverError(
                    f"no package repository of this host provides its current version, {package} {version}",
                    remedy=advise(
                        "add a repository with that version, or add its {} to Shardlift: `shardlift image add FILE`",
                        kind,
                    ),
                )

    async def save_rollback_release(self, node: Node, *, key: str) -> None:
        """Save the running release for a rollback, first staging its package if the host no longer has it."""
        async with self._host_locks[node.address]:
            keep = partial(
                self._run_rollback_verb, "keep", key, node, "release", running=await self.find_replaced_version(node)
            )
            for kind, package, version in (await keep()).get_rows("lacks"):
                await self.stage_package(node, kind, package, version)
                if (await keep()).get_rows("lacks"):
                    raise DriverError(f"{package}:{version} has disappeared from {node.name}", remedy="retry")

    async def verify_rollback_data(self, node: Node, *, key: str) -> Version | None:
        await self.get_agent(node).require_programs(Purpose.ROLLBACK)
        return await super().verify_rollback_data(node, key=key)

    async def restore_rollback_data(self, node: Node, *, key: str, attempt: str) -> None:
        async with self._host_locks[node.address]:
            await super().restore_rollback_data(node, key=key, attempt=attempt)

    def _has_release(self, node: Node, image: Image) -> bool:
        """Return whether the node already ran this release before the task, so that no package needs to change."""
        return self.get_release(node) == _to_release(image)

    def get_release(self, node: Node) -> EngineRelease:
        """Return the release that the node ran before the task.

        If the node's image ID is not in the catalog, it is parsed as `engine:version`.
        """
        try:
            return _to_release(self._catalog.find(node.image_id))
        except NotFoundError:
            engine, _, version = node.image_id.partition(":")
            return EngineRelease(EngineKind(engine), Version.parse(version), secured=True)

    async def discard_old_data(self, node: Node, *, key: str) -> None:
        await super().discard_old_data(node, key=key)
        await self.get_agent(node).discard_old_data(key, self.get_unit(node))

    async def clean_up(self, *, key: str, hosts: Collection[str] = ()) -> None:
        await map_concurrently(self._hosts.values(), lambda node: self.get_agent(node).clean_up(key))
        for address in {*hosts} - {*self._hosts}:
            # The host may be gone for good. No engine starts there until it has been cleaned up.
            with suppress(HostUnreachableError, OutdatedAgentError):
                await self.agent_of(address).require_safe_protocol("clean up a spare host safely")
                await self.agent_of(address).clean_up(key)

    def get_agent(self, node: Node) -> HostAgent:
        return self.agent_of(node.address).retrying_agent

    def list_settings_files(self, node: Node) -> tuple[str]:
        return (f"{self.get_release(node).engine}.yml",)

    def get_unit(self, node: Node) -> str:
        if node.name not in self._units:
            raise DriverError(
                f"Shardlift does not know the systemd unit of {node.name}",
                remedy=advise("when the node is running, run `shardlift cluster adopt` again, with --ssh"),
            )
        return self._units[node.name]


def _list_files_to_merge(kind: str, edited: Collection[str]) -> tuple[str, ...]:
    """Return the default configuration files that no package manager will replace."""
    return _DEFAULTS if kind == "archive" else (JVM_OPTIONS_FILE,) * (JVM_OPTIONS_FILE in edited)


def _to_release(image: Image) -> EngineRelease:
    return EngineRelease(image.engine, image.version, secured=True)


def _predict_java_version(report: HostReport, image: Image) -> int:
    """Predict the Java feature release, such as 17, that will run the node after the upgrade.

    A node that uses the host's JVM keeps that version. For a bundled JDK, the newest version that the image supports is
    assumed, so that the result is the same before and after the installation.
    """
    if report.java.startswith(f"{report.home}/jdk/"):
        return image.java_max
    release = report.java_version.removeprefix("1.").partition(".")[0]
    return int(release) if release.isdecimal() else image.java_max
