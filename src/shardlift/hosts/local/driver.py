"""The driver for local nodes, which live in SHARDLIFT_HOME/nodes and keep running after Shardlift exits."""

import asyncio
import json
import os
import shutil
import threading
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from pathlib import Path

from shardlift.config.settings import Settings
from shardlift.config.state_dir import flush_path, flush_tree, make_dirs, rename_durably, validate_path_component
from shardlift.errors import DriverError
from shardlift.hosts.agent.driver import summarize_changes
from shardlift.hosts.agent.last_start import explain_local_failure
from shardlift.hosts.agent.node import UnitState
from shardlift.hosts.agent.rollback_driver import AgentRollbackDriver
from shardlift.hosts.configuration.translation import translate_local_settings
from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.hosts.local import addresses, initial_config, jvm, untrusted_dirs
from shardlift.hosts.local.default_config import MARKER, parse_marker, plan_default_updates, read_file_tree
from shardlift.hosts.local.initial_config import get_settings_filename
from shardlift.hosts.local.layout import NodePaths, read_json, write_json
from shardlift.hosts.local.local_host import LocalHost, LocalNodeAgent, run_in_thread
from shardlift.hosts.local.users import UNPRIVILEGED_USER, NodeUser, SystemUsers, find_directory_owner
from shardlift.hosts.protocol import Backup, ConfigRestoreResult, EngineProcess, Provisioner
from shardlift.images.store import ImageStore
from shardlift.model import EngineKind, Image, NewHost, Node, ObservedPlugin, Version
from shardlift.model.discovery import DISCOVERY_TYPE
from shardlift.model.observation import Disk
from shardlift.model.repository_storage import Place

_STOP_TIMEOUT_S = 30
_SETTINGS_FILES = {get_settings_filename(kind): kind for kind in EngineKind}
_CHANGE_TIMEOUT_S = 1800


class LocalDriver(AgentRollbackDriver, Provisioner):
    """The driver for nodes on this machine.

    It sets up each node's directory, engine symlink and data directory, and delegates other operations to the host
    agent.
    """

    by_hand = False

    def __init__(self, settings: Settings, store: ImageStore) -> None:
        self._settings = settings
        self._store = store
        self._state_dir = settings.home.absolute()
        self._nodes = settings.nodes_path.absolute()
        self._users = SystemUsers(settings.node_user, self._state_dir / "users.lock")
        self._locks: defaultdict[Path, threading.Lock] = defaultdict(threading.Lock)

    # Host setup

    async def allocate_endpoints(self, count: int, taken: frozenset[str]) -> tuple[addresses.Endpoint, ...]:
        """Return endpoints (address, HTTP port, transport port) for new nodes; see `addresses.allocate_endpoints`."""
        return await asyncio.to_thread(addresses.allocate_endpoints, self._state_dir, count, taken)

    async def find_java_problem(self, image: Image) -> str | None:
        return await asyncio.to_thread(lambda: jvm.explain_missing_jvm(image, jvm.discover_jvms(self._settings)))

    async def prepare_image(self, image: Image) -> None:
        def install_image() -> None:
            self._select_java(
                image, self._users.find_shared_user() or UNPRIVILEGED_USER
            )  # first, because it can fail without a download
            self._store.pull(image)
            self._store.unpack(image)

        # A cancelled call does not wait for the download. That touches no node, and the next call waits for its lock.
        await asyncio.shield(run_in_thread(install_image))

    async def is_image_ready(self, image: Image, node: Node | None = None) -> bool:
        del node  # all nodes share this machine
        return await run_in_thread(lambda: self._store.is_unpacked(image))

    async def list_image_plugins(self, image: Image) -> tuple[ObservedPlugin, ...] | None:
        if not await self.is_image_ready(image):
            return None
        engine = self._store.load_unpacked_image(image.id).path
        return (await LocalNodeAgent(LocalHost()).run_verb("brought", str(engine.absolute()))).parse_plugins()

    async def inspect_directories(self, node: Node, paths: Sequence[str]) -> Mapping[str, Place]:
        data = NodePaths.from_node(self._nodes, node).data
        return await run_in_thread(lambda: {path: _inspect_directory(Path(path), data) for path in paths})

    # Node lifecycle

    async def create_node(
        self,
        node: Node,
        image: Image,
        *,
        seeds: tuple[Node, ...],
        heap_mib: int,
        attributes: Mapping[str, str] | None = None,
    ) -> None:
        def create_files(paths: NodePaths) -> None:
            make_dirs(paths.run)
            for directory in (paths.data, paths.logs, paths.tmp):
                directory.mkdir(mode=0o750, exist_ok=True)
            user = self._users.assign_ownership(paths)
            engine = self._store.load_unpacked_image(image.id)
            user.require_access(paths.root, "the node's directory")
            if not paths.state.exists():
                write_json(paths.state, {"heap_mib": heap_mib, "node_id": node.id})
            if not paths.config.exists():
                fresh = initial_config.make_staging_copy(
                    initial_config.render_defaults(engine, paths, self._select_java(image, user), heap_mib), paths
                )
                (fresh / get_settings_filename(image.engine)).write_text(
                    initial_config.render_yml(engine, node, seeds, paths, attributes or {}), "utf-8"
                )
                write_json(fresh / MARKER, {"image": image.id})
                flush_tree(fresh)
                user.take_ownership(fresh)
                rename_durably(fresh, paths.config)
            if _read_image_id(paths) is None:
                paths.engine.symlink_to(engine.path.absolute())
                flush_path(paths.root)
                paths.log_action("create", image=image.id)

        if await self.find_process(node) is None:  # if `cluster create` is repeated, a running node keeps its user
            await self._run_with_node_lock(node, create_files)

    async def start(self, node: Node, *, bootstrap: tuple[str, ...] = ()) -> EngineProcess:
        if bootstrap == (node.name,) and await self._has_single_node_discovery(node):
            bootstrap = ()  # the engine rejects the combination

        def build_command(paths: NodePaths) -> list[str]:
            image_id = _read_image_id(paths)
            if image_id is None:
                raise DriverError(
                    f"the engine of node {paths.root.name} is not installed at {paths.engine}",
                    remedy="run the command on the machine that hosts the node",
                )
            image = self._store.load_unpacked_image(image_id)
            user = self._users.assign_ownership(paths)
            program = image.path.absolute() / "bin" / str(image.engine)
            for path, description in (
                (program, "the engine"),
                (paths.config, "its configuration"),
                (paths.data, "its data"),
            ):
                user.require_access(path, description)
            _create_snapshot_dir(paths, user)  # the engine fails to start if a configured directory is missing
            variables = initial_config.build_environment(
                paths, image, self._select_java(image, user), self._settings.jvm_options
            )
            arguments = initial_config.build_bootstrap_args(image.engine, image.version, bootstrap)
            # `env` would treat a path that contains = as a variable assignment.
            run = ("/bin/sh", "-c", 'exec "$0" "$@"', str(program), *arguments)
            return [image.id, *map("=".join, variables.items()), *run]

        status = await self.get_agent(node).fetch_process(self.get_unit(node))
        if status.state is UnitState.STOPPING:  # only children of a killed engine are left
            await self.stop(node, timeout_s=_STOP_TIMEOUT_S)
        elif status.running_process is not None:
            return status.running_process
        status = (
            await self.get_agent(node).run_verb(
                "start", self.get_unit(node), *await self._run_with_node_lock(node, build_command)
            )
        ).parse_process()
        return EngineProcess(status.pid, status.started_at_s or 0)

    async def _has_single_node_discovery(self, node: Node) -> bool:
        for name in _SETTINGS_FILES:
            if content := await self.read_config_file(node, name):
                setting = SettingsFile(content, name).settings.get(DISCOVERY_TYPE)
                return setting is not None and setting.scalars == ("single-node",)
        return False

    async def explain_exit(self, node: Node) -> str:
        return explain_local_failure(await self.get_agent(node).run_verb("last-start", self.get_unit(node)))

    async def inspect_new_host(self, node: Node, host: str) -> NewHost:
        raise DriverError(
            f"{node.name} cannot move to {host}: all nodes of this cluster run on this machine",
            remedy="do not specify a host",
        )

    async def ensure_snapshot_dir(self, node: Node) -> str:
        def create_directory(paths: NodePaths) -> str:
            _create_snapshot_dir(paths, self._users.ensure_node_user(paths))
            return str(paths.snapshots)

        return await self._run_with_node_lock(node, create_directory)

    async def delete_node(self, node: Node) -> None:
        def delete_files(paths: NodePaths) -> None:
            cluster = paths.root.parent
            if paths.root.exists():
                untrusted_dirs.remove_tree(paths.root)
            with self._locks[cluster]:  # other threads are deleting the cluster's other nodes
                if cluster.exists() and {*cluster.iterdir()} <= {paths.snapshots}:
                    untrusted_dirs.remove_tree(cluster)
            if os.geteuid() == 0 and not cluster.exists():
                self._users.remove(node.cluster_id)

        await self.stop(node, timeout_s=_STOP_TIMEOUT_S)
        await self._run_with_node_lock(node, delete_files)

    # Upgrade steps

    async def back_up_config(self, node: Node, *, task_id: str) -> Backup:
        saved = await super().back_up_config(node, task_id=validate_path_component(task_id, "key"))
        for name in _SETTINGS_FILES.keys() & saved.links:
            raise DriverError(
                f"{self.get_unit(node)}/config/{name} is a symbolic link, so Shardlift cannot translate its settings",
                remedy="replace the link with a copy of the file, then try again",
            )
        return saved

    async def fetch_image_id(self, node: Node) -> str | None:
        return await self._run_with_node_lock(node, _read_image_id)

    async def fetch_installed_version(self, node: Node) -> Version | None:
        image_id = await self.fetch_image_id(node)
        return (
            None if image_id is None else await run_in_thread(lambda: self._store.load_unpacked_image(image_id).version)
        )

    async def check_rollback_support(self, nodes: Collection[Node]) -> Mapping[str, str]:
        problem = "its engine link no longer points to the image that it is running; restore the link"
        relinked = {node.name: problem for node in nodes if await self.fetch_image_id(node) != node.image_id}
        return {**await super().check_rollback_support(nodes), **relinked}

    async def switch_image(self, node: Node, image: Image, *, task_id: str, fresh_data: bool) -> bool:
        engine = self._store.load_unpacked_image(image.id).path.absolute()
        return await self._apply_change("switch", task_id, node, str(engine), json.dumps(fresh_data))

    async def transfer_data(self, source: Node, target: Node, *, task_id: str) -> bool:
        await self._run_with_node_lock(target, _transfer_old_data)
        return await self._apply_change("take", task_id, target, self.get_unit(source))

    async def restore_config(
        self, node: Node, image: Image, *, task_id: str, zone: str | None = None
    ) -> ConfigRestoreResult:
        """Update the configuration files one at a time.

        Up-to-date files are skipped, so a retry after a crash is safe.
        """
        if running := await self.find_process(node):
            raise DriverError(f"{node.name} is still running as process {running.pid}", remedy="stop it and try again")
        paths = NodePaths.from_node(self._nodes, node)
        agent = self.get_agent(node)
        unit = self.get_unit(node)
        report = paths.backups / validate_path_component(task_id, "key") / "restored.json"
        done = {"image": image.id, "key": task_id}
        await self._run_with_node_lock(node, partial(_prepare_restore, task_id=task_id))
        marker = parse_marker(await self.read_config_file(node, MARKER))
        already = done.items() <= marker.items()
        if not already:
            files, notes, preserved_files = await self._plan_config_changes(
                node, str(marker.get("image", node.image_id)), image, task_id, zone
            )
            summary = {
                "translated": [*dict.fromkeys(read_json(report).get("translated", []) + notes)],
                "kept": preserved_files,
            }
            await run_in_thread(lambda: write_json(report, summary), node.name)
            for name, content in (files | {MARKER: json.dumps(done).encode()}).items():
                file = task_id, unit, name
                await (agent.run_verb("remove", *file) if content is None else agent.write_config_file(*file, content))
            await run_in_thread(lambda: paths.log_action("restore", **done), node.name)
        summary = read_json(report)
        return ConfigRestoreResult(already, tuple(summary.get("translated", ())), tuple(summary.get("kept", ())))

    async def _plan_config_changes(
        self, node: Node, source_id: str, image: Image, task_id: str, zone: str | None
    ) -> tuple[dict[str, bytes | None], list[str], list[str]]:
        """Return the result of `plan_default_updates` plus the translated settings.

        The image may be for a different engine.
        """

        def load_defaults(paths: NodePaths) -> tuple[dict[str, bytes], dict[str, bytes], int]:
            java = self._select_java(image, self._users.assign_ownership(paths))
            heap_mib = int(read_json(paths.state).get("heap_mib", self._settings.heap_mib))
            new = initial_config.render_defaults(engine, paths, java, heap_mib)
            return (
                read_file_tree(paths.rendered / validate_path_component(source_id, "image")),
                read_file_tree(new),
                java.feature,
            )

        engine, saved = self._store.load_unpacked_image(image.id), await self.back_up_config(node, task_id=task_id)
        files, notes, preserved_files = await plan_default_updates(
            partial(self.read_config_file, node), saved, *await self._run_with_node_lock(node, load_defaults)
        )
        release = initial_config.get_image_release(engine)
        target = get_settings_filename(image.engine)
        source = next((name for name in (target, *_SETTINGS_FILES) if name in saved.files), target)
        settings = await self.read_config_file(node, source) or await self.get_agent(node).read_backup_file(
            task_id, self.get_unit(node), source
        )
        if not settings:
            raise DriverError(
                f"{self.get_unit(node)}/config has no {source}", remedy="restore the file, then try again"
            )
        repository = {initial_config.PATH_REPO: [str(NodePaths.from_node(self._nodes, node).snapshots)]}
        change = translate_local_settings(
            settings, _SETTINGS_FILES[source], release, {initial_config.ZONE: zone} if zone else {}, repository
        )
        files |= {} if change.content == await self.read_config_file(node, target) else {target: change.content}
        notes += change.notes
        for other in {*EngineKind} - {image.engine}:
            obsolete = {
                get_settings_filename(other): f"{get_settings_filename(other)} is now {target}",
                f"{other}.keystore": f"{release} cannot read {other}.keystore and creates a new keystore: "
                f"add your secure settings again with {image.engine}-keystore",
            }
            for name in sorted(preserved_files & obsolete.keys()):
                files[name] = None
                notes.append(obsolete[name])
                preserved_files.remove(name)
        return files, notes, sorted(preserved_files - {target})

    async def prepare_rejection(self, node: Node, image: Image, *, upgrade_id: str) -> None:
        if not (
            backup := NodePaths.from_node(self._nodes, node).backups / validate_path_component(upgrade_id, "key")
        ).is_dir():
            raise DriverError(
                f"the pre-upgrade configuration backup of {node.name} is missing",
                remedy=f"restore {backup}, if you have a copy",
            )
        await self.prepare_image(image)

    async def revert_canary(self, node: Node, image: Image, *, task_id: str, upgrade_id: str) -> ConfigRestoreResult:
        """Restore the old image and configuration, then empty the data directory.

        The directory is emptied last, so that the new version cannot start without data if an earlier step fails.
        """
        await self.switch_image(node, image, task_id=task_id, fresh_data=False)
        await self._apply_change("restore", upgrade_id, node)
        changes = await self.remove_bootstrap_setting(node, image, task_id=task_id)
        await self.switch_image(node, image, task_id=task_id, fresh_data=True)
        return summarize_changes(changes)

    async def confirm_data_paths(self, node: Node, *, task_id: str, node_id: str) -> None:
        del task_id, node_id  # Shardlift has created the directory
        await self.get_agent(node).run_verb("data-paths", self.get_unit(node))

    async def discard_old_data(self, node: Node, *, task_id: str) -> None:
        await super().discard_old_data(node, task_id=task_id)
        await self._run_with_node_lock(node, _transfer_old_data)
        await self._apply_change("discard", task_id, node)

    # Helpers

    def get_agent(self, node: Node) -> LocalNodeAgent:
        return LocalNodeAgent(LocalHost(node.name))

    def get_unit(self, node: Node) -> str:
        return str(NodePaths.from_node(self._nodes, node).root)

    def list_settings_files(self, node: Node) -> Collection[str]:
        del node
        return _SETTINGS_FILES

    async def _run_with_node_lock[T](self, node: Node, work: Callable[[NodePaths], T]) -> T:
        paths = NodePaths.from_node(self._nodes, node)

        def run_locked() -> T:
            with self._locks[paths.root]:
                return work(paths)

        return await run_in_thread(run_locked, node.name)

    def _select_java(self, image: jvm.NeedsJava, user: NodeUser) -> jvm.Jvm:
        chosen = jvm.select_jvm(image, jvm.discover_jvms(self._settings))
        return jvm.ensure_jvm_accessible(chosen, user, self._state_dir / "jvms")

    async def _apply_change(self, verb: str, task_id: str, node: Node, *arguments: str) -> bool:
        """Run an agent subcommand, and return whether it changed anything."""
        response = await self.get_agent(node).run_verb(
            verb, validate_path_component(task_id, "key"), self.get_unit(node), *arguments, timeout_s=_CHANGE_TIMEOUT_S
        )
        return bool(response.get_value("changed"))


def _prepare_restore(paths: NodePaths, task_id: str) -> None:
    """Prepare to restore a node's configuration. Raises DriverError if there is no backup for `task_id`.

    If an earlier Shardlift version was interrupted while replacing the configuration directory, the replacement is
    completed.
    """
    if not (paths.backups / task_id).is_dir():
        raise DriverError(
            f"{paths.root.name} has no configuration backup {task_id}", remedy="abort the task and start a new upgrade"
        )
    if not paths.config.exists() and (paths.root / f"config.{task_id}.new").exists():
        (paths.root / f"config.{task_id}.new").rename(paths.config)
    for leftover in paths.root.glob(f"config.{task_id}.*"):
        untrusted_dirs.remove_tree(leftover, ignore_errors=True)


def _transfer_old_data(paths: NodePaths) -> None:
    """Make the node's current user the owner of its old data directories.

    The user needs access to move files that do not belong to the engine back to the data directory. The owners can
    differ because a node that an earlier Shardlift version created gets a new user when it restarts.
    """
    if os.geteuid() == 0 and (user := find_directory_owner(paths.data)) is not None:
        user.take_ownership(*paths.root.glob("data.*"))


def _create_snapshot_dir(paths: NodePaths, user: NodeUser) -> None:
    """Create the cluster's snapshot directory, owned by the engine's user."""
    paths.snapshots.mkdir(mode=0o750, exist_ok=True)
    if paths.snapshots.lstat().st_uid != user.uid:
        user.take_ownership(paths.snapshots)


def _read_image_id(paths: NodePaths) -> str | None:
    try:
        return paths.engine.readlink().name
    except FileNotFoundError:
        return None


def _inspect_directory(path: Path, data: Path) -> Place:
    """Describe a directory by its nearest existing parent. Nothing here deletes it with a node."""
    existing = next(parent for parent in (path, *path.parents) if parent.exists())
    usage = shutil.disk_usage(existing)
    return Place(str(path), Disk(usage.total, usage.free), existing.stat().st_dev == data.stat().st_dev)
