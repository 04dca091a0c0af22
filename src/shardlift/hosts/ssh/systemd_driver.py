"""The driver for systemd-managed nodes installed from a package or an archive."""

# ruff: noqa: ARG002  # the protocol names the arguments

import asyncio
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import date
from functools import partial

from shardlift.errors import DriverError, NotFoundError, ShardliftError
from shardlift.hosts.activity import track_activity
from shardlift.hosts.agent.driver import POLL_INTERVAL_S, summarize_changes
from shardlift.hosts.agent.node import AgentResponse, UnitState, get_loop_time
from shardlift.hosts.agent.rollback_driver import AgentRollbackDriver, make_rollback_key
from shardlift.hosts.agent.systemd import HostAgent, JobState
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.configuration.change import ConfigChange
from shardlift.hosts.protocol import (
    CannotRevertError,
    ConfigRestoreResult,
    EngineProcess,
    HostUnreachableError,
    RevertDriver,
    Sandbox,
)
from shardlift.hosts.ssh.config_changes import UnitConfigPlanner
from shardlift.hosts.ssh.discovery_config import read_unit_discovery
from shardlift.hosts.ssh.inspection import UnitInspector
from shardlift.hosts.ssh.original_release import OriginalReleases
from shardlift.hosts.ssh.rehearsal import UnitRehearser, rehearse_from_rollback_data
from shardlift.hosts.ssh.sandbox import UnitSandbox
from shardlift.hosts.ssh.staging import RELEASE_FILES, ReleaseStager
from shardlift.hosts.ssh.startup_settings import read_unit_settings
from shardlift.hosts.ssh.unit_access import to_release
from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, HostReport, Image, InstalledPackage, Node, Rehearsal, Version
from shardlift.model.discovery import DiscoveryConfig
from shardlift.model.host_programs import Purpose
from shardlift.model.observation import ServiceLocation
from shardlift.model.repository_storage import Place
from shardlift.model.system_indices import StartupSettings
from shardlift.releases.engine_release import EngineRelease
from shardlift.timing.deadlines import Deadline

_START_TIMEOUT_S = 20.0  # from the start request until systemd reports a process
_PRE_START_TIMEOUT_S = 900.0  # the same, while ExecStartPre= commands are running
_INSTALL_TIMEOUT_S = 1800.0
_REBOOTS_MAX = 2  # during one installation
_REVERT_STOP_S = 60.0  # the node has already failed and is not in the cluster
_NEW_CONFIG_SUFFIXES = (".dpkg-dist", ".rpmnew")


@dataclass(eq=False, repr=False)
class SystemdDriver(AgentRollbackDriver, RevertDriver):
    """A driver for nodes that run as systemd units.

    `_units`: each node's unit, by node name. `get_host_agent` returns the agent for a host address.
    """

    inspects = True

    _nodes: Collection[Node]
    _units: Mapping[str, str]
    get_host_agent: Callable[[str], HostAgent]
    _catalog: ImageCatalog
    _images: ImageStore

    def __post_init__(self) -> None:
        self._nodes = tuple(self._nodes)
        self._hosts = {node.address: node for node in self._nodes}
        originals = OriginalReleases(self._catalog, self._images)
        self._config_planner = UnitConfigPlanner(self)
        self.stager = ReleaseStager(self, self._images, originals, self._config_planner)
        self._inspector = UnitInspector(self, self._images, originals, self._config_planner, self.stager)
        self._host_locks = defaultdict[str, asyncio.Lock](asyncio.Lock)  # one installation per host at a time

    async def inspect_hosts(self, nodes: Collection[Node], rehearse: Image | None = None) -> Mapping[str, HostReport]:
        return await self._inspector.inspect_hosts(nodes, rehearse)

    async def preview_upgrade(self, nodes: Collection[Node], image: Image) -> Mapping[str, HostReport]:
        return await self._inspector.add_config_edits(nodes, image, await self.inspect_hosts(nodes))

    async def inspect_startup(self, nodes: Collection[Node]) -> Mapping[str, HostReport]:
        return await self._inspector.inspect_startup(nodes)

    async def rehearse_restart(
        self, nodes: Collection[Node], reports: Mapping[str, HostReport]
    ) -> Mapping[str, Rehearsal]:
        return await self._inspector.rehearse_restart(nodes, reports)

    async def read_discovery_config(self, node: Node) -> DiscoveryConfig:
        return await read_unit_discovery(
            self.get_host_agent(node.address), self.get_unit(node), *self.list_settings_files(node)
        )

    async def read_startup_settings(self, node: Node) -> StartupSettings:
        return await read_unit_settings(self.get_host_agent(node.address), self.get_unit(node))

    def make_rehearser(self, node: Node) -> UnitRehearser:
        return UnitRehearser(self.get_agent(node), *self.list_settings_files(node), node.roles)

    def get_sandbox(self, node: Node, *, job_id: str) -> Sandbox:
        async def stage_release(image: Image, kind: str, edited: Collection[str]) -> dict[str, bytes]:
            await self.stager.stage_release(image, node)
            keeps = self._config_planner.list_files_to_merge(node, image, kind, edited)
            changes = await self._config_planner.plan_config_changes(node, image, keeps)
            return {name: change.content for name, change in changes.items()}

        return UnitSandbox(self.get_host_agent(node.address), self.get_unit(node), job_id, stage_release)

    async def prepare_image(self, image: Image) -> None:
        """Stage the release and plugins on all hosts, so that nothing is missing after a node has stopped.

        Packages come from the host's own repository if possible, and are uploaded otherwise.
        """

        async def prepare_host(node: Node) -> None:
            try:
                await self.stager.stage_release(image, node)
                await self.stager.stage_originals(image, node)
            except HostUnreachableError:
                raise
            except DriverError:  # the hosts have not been checked yet, so report a missing program first
                await self.get_agent(node).require_programs(
                    Purpose.INSTALL, self.stager.package_kinds.get(node.name, "")
                )
                raise

        await map_concurrently(
            [node for node in self._hosts.values() if not self.has_release(node, image)], prepare_host
        )

    async def is_image_ready(self, image: Image, node: Node | None = None) -> bool:
        async def is_host_ready(node: Node) -> bool:
            staged = await self.get_agent(node).list_staged_files(str(image.engine), str(image.version))
            return self.has_release(node, image) or bool(staged & RELEASE_FILES)

        return all(
            await map_concurrently(self._hosts.values(), is_host_ready) if node is None else [await is_host_ready(node)]
        )

    async def read_build_date(self, node: Node, image: Image) -> date | None:
        return await self.get_agent(node).read_build_date(str(image.engine), str(image.version))

    async def start(self, node: Node, *, bootstrap: tuple[str, ...] = ()) -> EngineProcess:
        unit = self.get_unit(node)
        with suppress(DriverError):  # systemd starts no unit twice, so a failed query must not keep the node down
            if (process := (await self.get_host_agent(node.address).fetch_process(unit)).running_process) is not None:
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

    async def inspect_directories(self, node: Node, paths: Sequence[str]) -> Mapping[str, Place]:
        return await self.get_host_agent(node.address).inspect_directories(self.get_unit(node), paths)

    async def find_missing_files(self, node: Node, paths: Sequence[str]) -> tuple[str, ...]:
        return await self.get_host_agent(node.address).find_missing_files(self.get_unit(node), paths)

    async def find_service(self, node: Node) -> ServiceLocation:
        return await self.get_host_agent(node.address).find_service(self.get_unit(node))

    async def list_dependent_units(self, node: Node) -> tuple[str, ...]:
        return await self.get_agent(node).list_dependent_units(self.get_unit(node))

    async def start_dependent_units(self, node: Node, units: Sequence[str]) -> tuple[str, ...]:
        return await self.get_agent(node).start_dependent_units(self.get_unit(node), units)

    async def leave_note(self, node: Node, lines: Sequence[str], *, task_id: str) -> None:
        await self.get_agent(node).write_note(task_id, self.get_unit(node), lines)

    async def confirm_data_paths(self, node: Node, *, task_id: str, node_id: str) -> None:
        await self.get_agent(node).confirm_data_paths(task_id, self.get_unit(node), node_id)

    async def is_host_maintenance_done(self, node: Node, *, task_id: str, script: bool, reboot: bool) -> bool:
        if reboot and not await self.get_agent(node).has_rebooted(task_id, self.get_unit(node)):
            return False
        return await super().is_host_maintenance_done(node, task_id=task_id, script=script, reboot=False)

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
        return str(self.get_release(node).version) if self.is_version_replaced(node, installed) else ""

    def is_version_replaced(self, node: Node, installed: InstalledPackage) -> bool:
        """Whether the installed version differs from the one that the node reported before the task."""
        release = self.get_release(node)
        return installed.find_next_version(release.engine) not in {None, release.version}

    async def switch_image(self, node: Node, image: Image, *, task_id: str, fresh_data: bool) -> bool:
        """Install the staged package, unless the node has this release already."""
        if fresh_data:
            await self.get_agent(node).move_data_aside(task_id, self.get_unit(node))
        if self.has_release(node, image):
            return fresh_data
        install = partial(self._install_package, node, str(image.engine), str(image.version), task_id)
        async with self._host_locks[node.address]:
            is_new = await install()
            if sum(other.address == node.address for other in self._nodes) > 1:
                await install()  # after a crash, the first call may only have waited for another node's job
        return is_new

    async def _install_package(self, node: Node, package: str, version: str, task_id: str) -> bool:
        """Install a staged version, retrying after a reboot. Return False if it was already installed."""
        install = partial(self.get_agent(node).start_installation, task_id, self.get_unit(node), package, version)
        is_new = await install()
        deadline = Deadline(_INSTALL_TIMEOUT_S)
        interrupted = 0
        while True:
            job = await self.get_agent(node).poll_installation(task_id)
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
        self, node: Node, image: Image, *, task_id: str, zone: str | None = None
    ) -> ConfigRestoreResult:
        """Update the operator-edited configuration files for the target release.

        Installing the package has already replaced the unmodified files. The engine cannot be started until this method
        finishes.
        """
        agent, unit = self.get_agent(node), self.get_unit(node)
        if self.has_release(node, image):
            try:
                changes = await self.remove_bootstrap_setting(node, image, task_id=task_id)
            finally:
                outcome = await agent.finish_configuration(task_id, unit)
        else:
            changes = await self._write_config_changes(node, image, task_id)
            outcome = await agent.finish_configuration(task_id, unit)
        preserved_files = tuple(
            name.removesuffix(end)
            for name in outcome.packaged_config_files
            for end in _NEW_CONFIG_SUFFIXES
            if name.endswith(end)
        )
        return replace(summarize_changes(changes, preserved_files), notes=outcome.notes)

    async def _write_config_changes(self, node: Node, image: Image, task_id: str) -> list[ConfigChange]:
        """Write all files that need a change, and return the changes. After a failed write, the engine stays down."""
        unit = self.get_unit(node)
        kind = (
            self.stager.package_kinds.get(node.name) or (await self.get_agent(node).fetch_installed_package(unit)).kind
        )
        keeps = [
            name
            for name in self._config_planner.list_mergeable_files(node, image, kind)
            if kind == "archive" or await self._is_file_kept(node, name, task_id)
        ]
        try:
            changes = await self._config_planner.plan_config_changes(node, image, keeps)
        except ShardliftError:  # a file needs the operator's decision, so they must be able to start the engine
            await self.get_agent(node).finish_configuration(task_id, unit)
            raise
        for name, change in changes.items():
            await self.get_agent(node).write_config_file(task_id, unit, name, change.content)
        return list(changes.values())

    async def _is_file_kept(self, node: Node, name: str, task_id: str) -> bool:
        """Return whether the package manager has kept a file, because it was edited. A package may append lines."""
        saved = await self.get_agent(node).read_backup_file(task_id, self.get_unit(node), name)  # empty for a link
        current = await self.read_config_file(node, name)
        return saved is not None and current is not None and bool(current) and current.startswith(saved)

    async def check_installation(self, node: Node, image: Image, *, task_id: str) -> None:
        if not self.has_release(node, image):
            await self.get_agent(node).run_preflight_check(
                task_id, self.get_unit(node), str(image.engine), str(image.version)
            )

    async def is_unchanged(self, node: Node, *, task_id: str) -> bool:
        job = await self.get_agent(node).poll_installation(task_id)
        if job.incomplete or job.state not in {JobState.NONE, JobState.FAILED}:
            return False
        installed = await self.get_agent(node).fetch_installed_package(self.get_unit(node))
        return (installed.version, installed.state) == (str(self.get_release(node).version), "installed")

    async def _prepare_restore(self, node: Node, package: str, version: str, task_id: str) -> None:
        """Stage the old release and check that it can be installed, without modifying the node."""
        installed = await self.get_agent(node).fetch_installed_package(self.get_unit(node))
        try:
            if installed.kind != "archive":  # its old programs are still there
                await self.stager.stage_package(node, installed.kind, package, version)
        except DriverError:
            if (installed.version, installed.state) != (version, "installed"):  # otherwise only a repair needs it
                raise
        await self.get_agent(node).run_preflight_check(task_id, self.get_unit(node), package, version)

    async def revert(self, node: Node, *, task_id: str) -> str:
        """Restore the old release and its configuration. The node keeps its data."""
        release = self.get_release(node)
        package = str(release.engine)
        version = str(release.version)
        try:
            await self._prepare_restore(node, package, version, task_id)
        except HostUnreachableError:
            raise
        except DriverError as error:
            raise CannotRevertError(error.message, remedy=error.remedy) from None
        await self._require_revertible(node, task_id)
        await self.stop(node, timeout_s=_REVERT_STOP_S)
        await self._require_revertible(node, task_id)  # the new version may have run until now
        await self._install_package(node, package, version, task_id)
        await self.start(node)
        return f"{package}:{version}"

    async def _require_revertible(self, node: Node, task_id: str) -> None:
        if obstacle := await self.get_agent(node).find_revert_obstacle(task_id, self.get_unit(node)):
            raise CannotRevertError(obstacle)

    async def prepare_rejection(self, node: Node, image: Image, *, upgrade_id: str) -> None:
        await self.get_agent(node).require_programs(Purpose.INSTALL)
        await self.get_agent(node).require_revertible(upgrade_id, self.get_unit(node))
        await self._prepare_restore(node, str(image.engine), str(image.version), upgrade_id)

    async def revert_canary(self, node: Node, image: Image, *, task_id: str, upgrade_id: str) -> ConfigRestoreResult:
        """Restore the pre-upgrade backup, then empty the data directories.

        If an error occurs before the restore begins, the node is left unchanged.
        """
        agent = self.get_agent(node)
        unit = self.get_unit(node)
        await self._install_package(node, str(image.engine), str(image.version), upgrade_id)
        changes = await self.remove_bootstrap_setting(node, image, task_id=upgrade_id)
        await agent.move_data_aside(task_id, unit)
        await agent.finish_configuration(upgrade_id, unit)
        return summarize_changes(changes)

    async def rehearse_rollback(self, node: Node, *, task_id: str) -> Rehearsal:
        async with self._host_locks[node.address]:
            try:
                with track_activity(node.name, "rehearsing the rollback"):
                    return await rehearse_from_rollback_data(
                        self.make_rehearser(node), self.get_unit(node), make_rollback_key(task_id, node)
                    )
            finally:
                with suppress(DriverError):
                    await self.get_host_agent(node.address).clean_up("no-task")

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

    async def save_rollback_release(self, node: Node, *, task_id: str) -> None:
        """Save the running release for a rollback, first staging its package if the host no longer has it."""
        async with self._host_locks[node.address]:
            keep = partial(
                self._run_rollback_verb,
                "keep",
                task_id,
                node,
                "release",
                running=await self.find_replaced_version(node),
            )
            for kind, package, version in (await keep()).get_rows("lacks"):
                await self.stager.stage_package(node, kind, package, version)
                if (await keep()).get_rows("lacks"):
                    raise DriverError(f"{package}:{version} has disappeared from {node.name}", remedy="retry")

    async def verify_rollback_data(self, node: Node, *, task_id: str) -> Version | None:
        await self.get_agent(node).require_programs(Purpose.ROLLBACK)
        return await super().verify_rollback_data(node, task_id=task_id)

    async def restore_rollback_data(self, node: Node, *, task_id: str, attempt: str) -> None:
        async with self._host_locks[node.address]:
            await super().restore_rollback_data(node, task_id=task_id, attempt=attempt)

    def has_release(self, node: Node, image: Image) -> bool:
        """Return whether the node already ran this release before the task, so that no package needs to change."""
        return self.get_release(node) == to_release(image)

    def get_release(self, node: Node) -> EngineRelease:
        """Return the release that the node ran before the task.

        If the node's image ID is not in the catalog, it is parsed as `engine:version`.
        """
        try:
            return to_release(self._catalog.find(node.image_id))
        except NotFoundError:
            engine, _, version = node.image_id.partition(":")
            return EngineRelease(EngineKind(engine), Version.parse(version), secured=True)

    async def discard_old_data(self, node: Node, *, task_id: str) -> None:
        await super().discard_old_data(node, task_id=task_id)
        await self.get_agent(node).discard_old_data(task_id, self.get_unit(node))

    async def clean_up(self, *, task_id: str, hosts: Collection[str] = ()) -> None:
        await map_concurrently(self._hosts.values(), lambda node: self._clean_up_host(node, task_id))
        for address in {*hosts} - {*self._hosts}:
            # The host may be gone for good. No engine starts there until it has been cleaned up.
            with suppress(HostUnreachableError):
                await self.get_host_agent(address).clean_up(task_id)

    async def _clean_up_host(self, node: Node, task_id: str) -> None:
        """Remove a task's files from a host. First, restore the backup of each node that the task left unfinished."""
        agent = self.get_agent(node)
        job = await agent.poll_installation(task_id)
        backups = dict(job.unfinished)
        for other in self._nodes:
            if other.address == node.address and (version := backups.get(self._units.get(other.name, ""))):
                package = str(self.get_release(other).engine)
                try:
                    await self._prepare_restore(other, package, version, task_id)
                except DriverError as error:  # without the old package, a completely installed new one stays
                    if job.incomplete or isinstance(error, HostUnreachableError):
                        raise
                else:
                    await self._install_package(other, package, version, task_id)
        await agent.clean_up(task_id)

    def get_agent(self, node: Node) -> HostAgent:
        return self.get_host_agent(node.address).retrying_agent

    def list_settings_files(self, node: Node) -> tuple[str]:
        return (f"{self.get_release(node).engine}.yml",)

    def get_unit(self, node: Node) -> str:
        if node.name not in self._units:
            raise DriverError(
                f"Shardlift does not know the systemd unit of {node.name}",
                remedy=advise("when the node is running, run `shardlift cluster adopt` again, with --ssh"),
            )
        return self._units[node.name]
