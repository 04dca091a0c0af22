"""The driver for local nodes, which live in SHARDLIFT_HOME/nodes and keep running after Shardlift exits."""

from __future__ import annotations

import asyncio
import json
import os
import threading
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from functools import partial
from pathlib import Path
from typing import TypeVar

from shardlift.config.home import open_folder, path_part
from shardlift.config.settings import Settings
from shardlift.errors import DriverError
from shardlift.hosts.agent.driver import summarize_changes
from shardlift.hosts.agent.keeper import AgentKeeper
from shardlift.hosts.agent.last_start import explain_local_start
from shardlift.hosts.agent.node import UnitState
from shardlift.hosts.configuration.translate import translate_created
from shardlift.hosts.local import addresses, guarded, jvm, render
from shardlift.hosts.local.created_config import MARKER, files_in, marked, new_defaults
from shardlift.hosts.local.layout import NodePaths, read_json, write_json
from shardlift.hosts.local.render import yml_name
from shardlift.hosts.local.this_machine import FolderAgent, ThisMachine, in_thread
from shardlift.hosts.local.users import OTHERS, NodeUser, SystemUsers, owner
from shardlift.hosts.protocol import Backup, ProcessSeen, Provisioner, Restored
from shardlift.images.store import ImageStore
from shardlift.model import EngineKind, Image, NewHost, Node, PluginSeen, Version

T = TypeVar("T")

_STOP_TIMEOUT_S = 30
_SETTINGS = {yml_name(kind): kind for kind in EngineKind}
_DELETED_S = 1800


class LocalDriver(AgentKeeper, Provisioner):
    """A driver that sets up each node's directory, engine link and data. The host agent does the rest."""

    by_hand = False

    def __init__(self, settings: Settings, store: ImageStore) -> None:
        self._settings = settings
        self._store = store
        self._home = settings.home.absolute()
        self._nodes = settings.nodes_path.absolute()
        self._users = SystemUsers(settings.node_user, self._home / "users.lock")
        self._turns: defaultdict[Path, threading.Lock] = defaultdict(threading.Lock)

    # Host setup

    async def allocate(self, count: int, taken: frozenset[str]) -> tuple[addresses.Endpoint, ...]:
        """Return endpoints (address, HTTP port, transport port) for new nodes; see `addresses.allocate`."""
        return await asyncio.to_thread(addresses.allocate, self._home, count, taken)

    async def java_problem(self, image: Image) -> str | None:
        return await asyncio.to_thread(lambda: jvm.java_for(image, jvm.find(self._settings)))

    async def prepare(self, image: Image) -> None:
        def work() -> None:
            self._java(image, self._users.shared() or OTHERS)  # first, because it can fail without a download
            self._store.pull(image)
            self._store.unpack(image)

        # A cancelled call does not wait for the download. That touches no node, and the next call waits for its lock.
        await asyncio.shield(in_thread(work))

    async def image_ready(self, image: Image, node: Node | None = None) -> bool:
        del node  # all nodes share this machine
        return await in_thread(lambda: self._store.is_unpacked(image))

    async def image_plugins(self, image: Image) -> tuple[PluginSeen, ...] | None:
        if not await self.image_ready(image):
            return None
        engine = self._store.unpacked(image.id).path
        return (await FolderAgent(ThisMachine()).ask("brought", str(engine.absolute()))).plugins()

    # Node lifecycle

    async def create(self, node: Node, image: Image, *, seeds: tuple[Node, ...], heap_mib: int) -> None:
        def work(paths: NodePaths) -> None:
            open_folder(paths.run)
            for folder in (paths.data, paths.logs, paths.tmp):
                folder.mkdir(mode=0o750, exist_ok=True)
            user, engine = self._users.own(paths), self._store.unpacked(image.id)
            user.require(paths.root, "the node's directory")
            if not paths.state.exists():
                write_json(paths.state, {"heap_mib": heap_mib, "node_id": node.id})
            if not paths.config.exists():
                fresh = render.fresh_copy(render.rendered(engine, paths, self._java(image, user), heap_mib), paths)
                (fresh / yml_name(image.engine)).write_text(render.render_yml(engine, node, seeds, paths), "utf-8")
                write_json(fresh / MARKER, {"image": image.id})
                user.own(fresh)
                fresh.rename(paths.config)
            if _current(paths) is None:
                paths.engine.symlink_to(engine.path.absolute())
                paths.log("create", image=image.id)

        if await self.process(node) is None:  # if `cluster create` is repeated, a running node keeps its user
            await self._on(node, work)

    async def start(self, node: Node, *, bootstrap: tuple[str, ...] = ()) -> ProcessSeen:
        def command(paths: NodePaths) -> list[str]:
            image_id = _current(paths)
            if image_id is None:
                raise DriverError(
                    f"the engine of node {paths.root.name} is not installed at {paths.engine}",
                    remedy="run the command on the machine that hosts the node",
                )
            image, user = self._store.unpacked(image_id), self._users.own(paths)
            program = image.path.absolute() / "bin" / str(image.engine)
            for path, what in ((program, "the engine"), (paths.config, "its configuration"), (paths.data, "its data")):
                user.require(path, what)
            _share_snapshots(paths, user)  # the engine fails to start if a configured directory is missing
            variables = render.environment(paths, image, self._java(image, user), self._settings.jvm_options)
            arguments = render.bootstrap_arguments(image.engine, image.version, bootstrap)
            # `env` would treat a path that contains = as a variable assignment.
            run = ("/bin/sh", "-c", 'exec "$0" "$@"', str(program), *arguments)
            return [image.id, *map("=".join, variables.items()), *run]

        seen = await self.agent(node).process(self.unit(node))
        if seen.state is UnitState.STOPPING:  # only children of a killed engine are left
            await self.stop(node, timeout_s=_STOP_TIMEOUT_S)
        elif seen.living is not None:
            return seen.living
        seen = (await self.agent(node).ask("start", self.unit(node), *await self._on(node, command))).process()
        return ProcessSeen(seen.pid, seen.started_at_s or 0)

    async def explain_exit(self, node: Node) -> str:
        return explain_local_start(await self.agent(node).ask("last-start", self.unit(node)))

    async def survey(self, node: Node, host: str) -> NewHost:
        raise DriverError(
            f"{node.name} cannot move to {host}: all nodes of this cluster run on this machine",
            remedy="do not specify a host",
        )

    async def snapshot_folder(self, node: Node) -> str:
        def work(paths: NodePaths) -> str:
            _share_snapshots(paths, self._users.of_node(paths))
            return str(paths.snapshots)

        return await self._on(node, work)

    async def delete(self, node: Node) -> None:
        def work(paths: NodePaths) -> None:
            cluster = paths.root.parent
            if paths.root.exists():
                guarded.remove(paths.root)
            with self._turns[cluster]:  # other threads are deleting the cluster's other nodes
                if cluster.exists() and {*cluster.iterdir()} <= {paths.snapshots}:
                    guarded.remove(cluster)
            if os.geteuid() == 0 and not cluster.exists():
                self._users.remove(node.cluster_id)

        await self.stop(node, timeout_s=_STOP_TIMEOUT_S)
        await self._on(node, work)

    # Upgrade steps

    async def backup(self, node: Node, *, key: str) -> Backup:
        saved = await super().backup(node, key=path_part(key, "key"))
        for name in _SETTINGS.keys() & saved.links:
            raise DriverError(
                f"{self.unit(node)}/config/{name} is a symbolic link, so Shardlift cannot translate its settings",
                remedy="replace the link with a copy of the file, then try again",
            )
        return saved

    async def current_image(self, node: Node) -> str | None:
        return await self._on(node, _current)

    async def installed_version(self, node: Node) -> Version | None:
        image_id = await self.current_image(node)
        return None if image_id is None else await in_thread(lambda: self._store.unpacked(image_id).version)

    async def keep_problems(self, nodes: Collection[Node]) -> Mapping[str, str]:
        problem = "its engine link no longer points to the image that it is running; restore the link"
        relinked = {node.name: problem for node in nodes if await self.current_image(node) != node.image_id}
        return {**await super().keep_problems(nodes), **relinked}

    async def switch(self, node: Node, image: Image, *, key: str, fresh_data: bool) -> bool:
        engine = self._store.unpacked(image.id).path.absolute()
        return await self._change("switch", key, node, str(engine), json.dumps(fresh_data))

    async def hand_over(self, source: Node, target: Node, *, key: str) -> bool:
        await self._on(target, _transfer_old_data)
        return await self._change("take", key, target, self.unit(source))

    async def restore(self, node: Node, image: Image, *, key: str, zone: str | None = None) -> Restored:
        """Update the configuration files one at a time.

        Up-to-date files are skipped, so a retry after a crash is safe.
        """
        if running := await self.process(node):
            raise DriverError(f"{node.name} is still running as process {running.pid}", remedy="stop it and try again")
        paths, agent, unit = NodePaths.of(self._nodes, node), self.agent(node), self.unit(node)
        report, done = paths.backups / path_part(key, "key") / "restored.json", {"image": image.id, "key": key}
        await self._on(node, partial(_take_up, key=key))
        marker = marked(await self.read(node, MARKER))
        already = done.items() <= marker.items()
        if not already:
            files, notes, kept = await self._changes(node, str(marker.get("image", node.image_id)), image, key, zone)
            told = {"translated": [*dict.fromkeys(read_json(report).get("translated", []) + notes)], "kept": kept}
            await in_thread(lambda: write_json(report, told), node.name)
            for name, content in (files | {MARKER: json.dumps(done).encode()}).items():
                file = key, unit, name
                await (agent.ask("remove", *file) if content is None else agent.write(*file, content))
            await in_thread(lambda: paths.log("restore", **done), node.name)
        told = read_json(report)
        return Restored(already, tuple(told.get("translated", ())), tuple(told.get("kept", ())))

    async def _changes(
        self, node: Node, source_id: str, image: Image, key: str, zone: str | None
    ) -> tuple[dict[str, bytes | None], list[str], list[str]]:
        """Return the result of `new_defaults` plus the translated settings. The image may be for a different engine."""

        def defaults(paths: NodePaths) -> tuple[dict[str, bytes], dict[str, bytes], int]:
            java = self._java(image, self._users.own(paths))
            heap_mib = int(read_json(paths.state).get("heap_mib", self._settings.heap_mib))
            new = render.rendered(engine, paths, java, heap_mib)
            return files_in(paths.rendered / path_part(source_id, "image")), files_in(new), java.feature

        engine, saved = self._store.unpacked(image.id), await self.backup(node, key=key)
        files, notes, kept = await new_defaults(partial(self.read, node), saved, *await self._on(node, defaults))
        release, target = render.release_of(engine), yml_name(image.engine)
        source = next((name for name in (target, *_SETTINGS) if name in saved.files), target)
        own = await self.read(node, source) or await self.agent(node).saved(key, self.unit(node), source)
        if not own:
            raise DriverError(f"{self.unit(node)}/config has no {source}", remedy="restore the file, then try again")
        repository = {render.PATH_REPO: [str(NodePaths.of(self._nodes, node).snapshots)]}
        change = translate_created(own, _SETTINGS[source], release, {render.ZONE: zone} if zone else {}, repository)
        files |= {} if change.content == await self.read(node, target) else {target: change.content}
        notes += change.notes
        for other in {*EngineKind} - {image.engine}:
            left = {
                yml_name(other): f"{yml_name(other)} is now {target}",
                f"{other}.keystore": f"{release} cannot read {other}.keystore and creates a new keystore: "
                f"add your secure settings again with {image.engine}-keystore",
            }
            for name in sorted(kept & left.keys()):
                files[name] = None
                notes.append(left[name])
                kept.remove(name)
        return files, notes, sorted(kept - {target})

    async def prepare_return(self, node: Node, image: Image, *, upgrade: str) -> None:
        if not (backup := NodePaths.of(self._nodes, node).backups / path_part(upgrade, "key")).is_dir():
            raise DriverError(
                f"the pre-upgrade configuration backup of {node.name} is missing",
                remedy=f"restore {backup}, if you have a copy",
            )
        await self.prepare(image)

    async def take_back(self, node: Node, image: Image, *, key: str, upgrade: str) -> Restored:
        """Restore the old image and configuration, then empty the data directory.

        The order matters: the new version must never start with the empty directory.
        """
        await self.switch(node, image, key=key, fresh_data=False)
        await self._change("restore", upgrade, node)
        changes = await self.remove_bootstrap(node, image, key=key)
        await self.switch(node, image, key=key, fresh_data=True)
        return summarize_changes(changes)

    async def confirm_data_paths(self, node: Node, *, key: str, node_id: str) -> None:
        del key, node_id  # Shardlift has created the directory
        await self.agent(node).ask("data-paths", self.unit(node))

    async def discard(self, node: Node, *, key: str) -> None:
        await super().discard(node, key=key)
        await self._on(node, _transfer_old_data)
        await self._change("discard", key, node)

    # Helpers

    def agent(self, node: Node) -> FolderAgent:
        return FolderAgent(ThisMachine(node.name))

    def unit(self, node: Node) -> str:
        return str(NodePaths.of(self._nodes, node).root)

    def settings_files(self, node: Node) -> Collection[str]:
        del node
        return _SETTINGS

    async def _on(self, node: Node, work: Callable[[NodePaths], T]) -> T:
        paths = NodePaths.of(self._nodes, node)

        def alone() -> T:
            with self._turns[paths.root]:
                return work(paths)

        return await in_thread(alone, node.name)

    def _java(self, image: jvm.NeedsJava, user: NodeUser) -> jvm.Jvm:
        chosen = jvm.choose(image, jvm.find(self._settings))
        return jvm.reachable(chosen, user, self._home / "jvms")

    async def _change(self, verb: str, key: str, node: Node, *words: str) -> bool:
        """Run an agent subcommand, and return whether it changed anything."""
        answer = await self.agent(node).ask(verb, path_part(key, "key"), self.unit(node), *words, timeout_s=_DELETED_S)
        return bool(answer.text("changed"))


def _take_up(paths: NodePaths, key: str) -> None:
    """Require a backup, and complete any configuration directory swap that an earlier release left unfinished."""
    if not (paths.backups / key).is_dir():
        raise DriverError(
            f"{paths.root.name} has no configuration backup {key}", remedy="abort the task and start a new upgrade"
        )
    if not paths.config.exists() and (paths.root / f"config.{key}.new").exists():
        (paths.root / f"config.{key}.new").rename(paths.config)
    for left in paths.root.glob(f"config.{key}.*"):
        guarded.remove(left, ignore_errors=True)


def _transfer_old_data(paths: NodePaths) -> None:
    """Make the node's current user the owner of its old data directories, so it can move non-engine files back.

    The user changes when a node created by an earlier release restarts.
    """
    if os.geteuid() == 0 and (user := owner(paths.data)) is not None:
        user.own(*paths.root.glob("data.*"))


def _share_snapshots(paths: NodePaths, user: NodeUser) -> None:
    """Create the cluster's snapshot directory, owned by the engine's user."""
    paths.snapshots.mkdir(mode=0o750, exist_ok=True)
    if paths.snapshots.lstat().st_uid != user.uid:
        user.own(paths.snapshots)


def _current(paths: NodePaths) -> str | None:
    try:
        return paths.engine.readlink().name
    except FileNotFoundError:
        return None
