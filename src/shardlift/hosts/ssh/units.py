"""Releases, rehearsals and configuration for systemd-managed nodes installed from a package or an archive."""

# ruff: noqa: ARG002  # the protocol names the arguments

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from shardlift.errors import DriverError, NotFoundError
from shardlift.hosts.activity import doing
from shardlift.hosts.agent.compatibility import OutdatedAgentError
from shardlift.hosts.agent.driver import LOOK_S, summarize_changes
from shardlift.hosts.agent.keeper import AgentKeeper, rollback_key
from shardlift.hosts.agent.node import Answer, UnitState, now_s
from shardlift.hosts.agent.programs import MissingProgramsError
from shardlift.hosts.agent.systemd import PART_BYTES, HostAgent, JobState
from shardlift.hosts.at_once import on_each
from shardlift.hosts.configuration.change import Change
from shardlift.hosts.configuration.jvm_options import LOGGING, OPTIONS, with_defaults
from shardlift.hosts.configuration.translate import Release, translate_settings
from shardlift.hosts.moving.transport_certificates import transport_certificates
from shardlift.hosts.protocol import CannotRevertError, HostUnreachableError, ProcessSeen, Restored, Revertible, Sandbox
from shardlift.hosts.ssh.rehearsal import UnitRehearser, rehearse_saved_release, rehearsed
from shardlift.hosts.ssh.sandbox import UnitSandbox
from shardlift.images.archive import digest, is_gzip
from shardlift.images.catalogue import Catalogue
from shardlift.images.store import ImageStore
from shardlift.model import EngineKind, HostReport, Image, Installed, Node, Rehearsal, Version
from shardlift.model.host_programs import Purpose
from shardlift.system.deadlines import Deadline
from shardlift.text.remedy import advise

_BEGUN_S = 20.0  # from the start request until systemd reports a process
_PREPARED_S = 900.0  # the same, while ExecStartPre= commands are running
_INSTALLED_S = 1800.0
_REBOOTS_MAX = 2  # during one installation
_REVERT_STOP_S = 60.0  # the node has already failed and is not in the cluster
_DEFAULTS = (OPTIONS, LOGGING)
_RELEASES = frozenset({"deb", "rpm", "tar"})
_PROPOSED = (".dpkg-dist", ".rpmnew")


@dataclass(eq=False, repr=False)
class Units(AgentKeeper, Revertible):
    """A driver for nodes that run as systemd units.

    `_units`: each node's unit, by node name. `agent_of` returns the agent for a host address.
    """

    inspects = True

    _nodes: Collection[Node]
    _units: Mapping[str, str]
    agent_of: Callable[[str], HostAgent]
    _catalogue: Catalogue
    _images: ImageStore

    def __post_init__(self) -> None:
        self._nodes = tuple(self._nodes)
        self._hosts = {node.address: node for node in self._nodes}
        self._defaults: dict[tuple[str, Version, str], bytes] = {}  # packaged default files, by node
        self._kinds: dict[str, str] = {}  # deb, rpm or archive, by node
        self._turns = defaultdict[str, asyncio.Lock](asyncio.Lock)  # one installation per host at a time

    async def inspect(self, nodes: Collection[Node], rehearse: Image | None = None) -> Mapping[str, HostReport]:
        """Inspect all hosts in parallel. Nodes that share a host are rehearsed one at a time."""
        turns = defaultdict[str, asyncio.Lock](asyncio.Lock)

        async def on(node: Node) -> HostReport:
            with doing(node.name, "reading its installation and package repositories"):
                seen = await self.agent_of(node.address).inspect(self.unit(node))
            report = replace(seen, sendable=self._images.extras.all(str(self.release(node).engine)))
            if self._is_replaced(node, report.installed):
                async with turns[node.address]:
                    problem = await self._find_restore_problem(node, report.installed, rehearse=rehearse is not None)
                report = replace(report, cannot_restore=problem)
            if rehearse is None or self._has(node, rehearse):
                return report
            if report.installed.package != rehearse.engine:  # it would fetch the wrong package; the check blocks
                return report
            if report.missing_programs.select(Purpose.INSTALL):  # the check blocks
                return report
            async with turns[node.address]:
                with doing(node.name, f"rehearsing the start with {rehearse.reference}") as activity:
                    rehearsal = await self._rehearse(node, report, rehearse)
                    if rehearsal.earlier:
                        activity.what = f"reusing the earlier rehearsal of {rehearse.reference}: nothing has changed"
                    elif rehearsal.start_s is not None:
                        activity.what += f" (the copy started in {rehearsal.start_s:.0f} s)"
            return replace(report, rehearsal=rehearsal)

        return {node.name: report for node, report in zip(nodes, await on_each(nodes, on), strict=True)}

    async def _find_restore_problem(
        self, node: Node, installed: Installed, *, rehearse: bool
    ) -> tuple[str, str] | None:
        """Return the cause and remedy if the running version, which is no longer installed, could not be restored.

        The other package's scripts may have converted the keystore or edited settings, which only a test start reveals.
        """
        agent, unit, release = self.agent(node), self.unit(node), self.release(node)
        package, version = str(release.engine), str(release.version)
        try:
            await agent.require_restorable(unit, version)
            if not rehearse or installed.kind == "archive" or installed.package != package:
                return None
            with doing(node.name, f"rehearsing the start with {package}:{version}, which is no longer installed"):
                await self.stage(node, installed.kind, package, version)
                result = await self.make_rehearser(node).rehearse(unit, package, version, {})
        except HostUnreachableError:
            raise
        except DriverError as error:
            return error.message.removeprefix(f"{agent.host.name}: "), error.remedy or "fix that"
        if result.starts is not False:
            return None
        cause = f"{version} no longer starts with the node's files: {result.cause}"
        return cause, "restore the files that were changed when its package was replaced"

    async def inspect_start(self, nodes: Collection[Node]) -> Mapping[str, HostReport]:
        async def on(node: Node) -> HostReport:
            agent = self.agent_of(node.address)  # no retries, because the host may be down
            try:
                with doing(node.name, "checking the requirements for its next start"):
                    report = await agent.startable(self.unit(node))
                    own = await agent.read(self.unit(node), *self.settings_files(node)) if report.certificates else None
            except MissingProgramsError as error:
                return HostReport(unasked=error.message, missing_programs=error.missing)
            except DriverError as error:
                return HostReport(
                    unasked=error.explanation,
                    cannot_empty=(error.message, str(error.remedy)) if isinstance(error, OutdatedAgentError) else None,
                )
            files = await asyncio.to_thread(transport_certificates, own, report.config) if own else ()
            return replace(report, transport_certificates=files)

        return {node.name: report for node, report in zip(nodes, await on_each(nodes, on), strict=True)}

    async def _rehearse(self, node: Node, report: HostReport, image: Image) -> Rehearsal:
        """Test-start a copy of the node with the image and its translated configuration."""
        edited = [one.removeprefix(f"{report.config}/") for one in report.edited]
        try:
            changes = await self._changes(node, image, _keeps(report.installed.kind, edited))
        except HostUnreachableError:
            raise
        except DriverError as error:  # the file needs an operator's decision
            return Rehearsal(starts=False, cause=error.explanation)
        files = {name: change.content for name, change in changes.items()}
        present = None if self._is_replaced(node, report.installed) else report.installed.version
        ended = await rehearsed(self.make_rehearser(node), self.unit(node), present, image, files)
        links = (
            f"{name} is a symbolic link, and will be replaced by an edited copy"
            for name in report.linked
            if name in files
        )
        return replace(
            ended,
            changes=(*(note for change in changes.values() for note in change.notes), *links),
            diffs=tuple(change.diff for change in changes.values() if change.diff),
        )

    def make_rehearser(self, node: Node) -> UnitRehearser:
        return UnitRehearser(self.agent(node), *self.settings_files(node), node.roles)

    def sandbox(self, node: Node, *, key: str) -> Sandbox:
        async def bring(image: Image, kind: str, edited: Collection[str]) -> dict[str, bytes]:
            await self._bring(image, node)
            return {name: one.content for name, one in (await self._changes(node, image, _keeps(kind, edited))).items()}

        return UnitSandbox(self.agent_of(node.address), self.unit(node), key, bring)

    async def _changes(self, node: Node, image: Image, keeps: Collection[str]) -> dict[str, Change]:
        """Return the configuration changes that the node needs for the image, by file name.

        Used by both the rehearsal and the upgrade. Files that are already up to date are omitted. `keeps`: the default
        files that no package manager replaces.
        """
        source, settings = self.release(node), f"{image.engine}.yml"
        changes: dict[str, Change] = {}
        for name in (settings, *keeps):
            own = await self.read(node, name)
            if own is None:
                continue
            if name == settings:
                change = await asyncio.to_thread(translate_settings, own, source, _release(image))
            else:
                change = await self._with_defaults(node, image, name, own)
            changes |= {name: change} if change.content != own else {}
        return changes

    async def _with_defaults(self, node: Node, image: Image, name: str, own: bytes) -> Change:
        """Merge the image's defaults into a configuration file, keeping the operator's changes."""
        source = self.release(node)
        old, new = await self._packaged(node, source.version, name), await self._packaged(node, image.version, name)
        fit = partial(with_defaults, name, own, new, old=source if old is None else old)
        oldest, newest = fit(image.java_min), fit(image.java_max)
        if oldest == newest:  # query the host's Java version only if it affects the result
            return newest
        return fit(_java(await self.agent(node).inspect(self.unit(node)), image))

    async def _packaged(self, node: Node, version: Version, name: str) -> bytes | None:
        unit, package = self.unit(node), str(self.release(node).engine)
        file = node.name, version, name
        content = self._defaults.get(file) or await self.agent(node).packaged(unit, package, str(version), name)
        if content:
            self._defaults[file] = content
        return content

    async def prepare(self, image: Image) -> None:
        """Stage the release and plugins on all hosts, so that nothing is missing after a node has stopped.

        Packages come from the host's own repository if possible, and are uploaded otherwise.
        """

        async def bring(node: Node) -> None:
            try:
                await self._bring(image, node)
            except HostUnreachableError:
                raise
            except DriverError:  # the hosts have not been checked yet, so report a missing program first
                await self.agent(node).require_programs(Purpose.INSTALL, self._kinds.get(node.name, ""))
                raise

        await on_each([node for node in self._hosts.values() if not self._has(node, image)], bring)

    async def _bring(self, image: Image, node: Node) -> None:
        package, version, unit = str(image.engine), str(image.version), self.unit(node)
        with doing(node.name, f"downloading {image.reference}"):
            kind = self._kinds[node.name] = (await self.agent(node).installed(unit)).kind
            there = await self.agent(node).staged(package, version)
            names = {name for of, name in self._images.extras.all(package) if of == version} - there - _RELEASES
            if names:
                names &= {plugin.name for plugin in await self.agent(node).plugins(unit)}
            files = {name: self._images.extras.find(image.reference, name) for name in names}
            if not there & _RELEASES:
                if kind == "archive":
                    files["tar"] = archive = await asyncio.to_thread(self._images.tar, image)
                    if await asyncio.to_thread(is_gzip, archive):
                        await self.agent(node).require_current("unpack a compressed archive")
                else:
                    await self.stage(node, kind, package, version)
            for name, path in files.items():
                if path is not None:
                    await self.send(node, (package, version, name), path)
            # The host may have to decompress the whole release for these files. No stopped node should wait for that.
            for name in _DEFAULTS if kind == "archive" else (OPTIONS,):
                await self._packaged(node, image.version, name)

    async def stage(self, node: Node, kind: str, package: str, version: str) -> None:
        """Download a package on the host. If that fails, upload the copy that the operator added to Shardlift."""
        try:
            await self.agent(node).stage(package, version)
        except HostUnreachableError:
            raise
        except DriverError:
            path = self._images.extras.find(f"{package}:{version}", kind)
            if path is None:
                raise
            await self.send(node, (package, version, kind), path)

    async def send(self, node: Node, file: tuple[str, str, str], path: Path) -> None:
        """Upload a file in parts. After a lost connection, the current part is sent again.

        `file`: the package, version and name that identify it to the host agent.
        """
        part = 0
        with path.open("rb") as source:
            while content := await asyncio.to_thread(source.read, PART_BYTES):
                await self.agent(node).receive(*file, part, content)
                part += 1
        sha256 = await asyncio.to_thread(digest, path)
        await self.agent(node).received(*file, sha256)

    async def image_ready(self, image: Image, node: Node | None = None) -> bool:
        async def ready(node: Node) -> bool:
            staged = await self.agent(node).staged(str(image.engine), str(image.version))
            return self._has(node, image) or bool(staged & _RELEASES)

        return all(await on_each(self._hosts.values(), ready) if node is None else [await ready(node)])

    async def start(self, node: Node, *, bootstrap: tuple[str, ...] = ()) -> ProcessSeen:
        unit = self.unit(node)
        with suppress(DriverError):  # systemd starts no unit twice, so a failed query must not keep the node down
            if (seen := (await self.agent_of(node.address).process(unit)).living) is not None:
                return seen
        await self.agent(node).start(unit)
        begun_s = now_s()
        while True:
            waited_s = now_s() - begun_s
            look = await self.agent(node).process(unit)
            if (seen := look.living) is not None:
                return seen
            prepares = look.state is UnitState.STARTING and look.result == "success"
            if look.state is UnitState.FAILED or waited_s > (_PREPARED_S if prepares else _BEGUN_S):
                cause = ""
                with suppress(DriverError):  # the engine may have exited before the first query saw its process
                    cause = await self.explain_exit(node)
                failed = f"{unit} failed to start on {node.name} (systemd reports {look.state}, {look.result})"
                raise DriverError(
                    f"{failed}: {cause}" if cause else failed,
                    remedy=advise("run `journalctl -u {}` on the host, fix the cause, then try again", unit),
                )
            await asyncio.sleep(LOOK_S)

    async def explain_exit(self, node: Node) -> str:
        return await self.agent(node).explain_exit(self.unit(node))

    async def leave_note(self, node: Node, lines: Sequence[str], *, key: str) -> None:
        await self.agent(node).note(key, self.unit(node), lines)

    async def confirm_data_paths(self, node: Node, *, key: str, node_id: str) -> None:
        await self.agent(node).confirm_data_paths(key, self.unit(node), node_id)

    async def script_and_reboot_done(self, node: Node, *, key: str, script: bool, reboot: bool) -> bool:
        if reboot and not await self.agent(node).rebooted(key, self.unit(node)):
            return False
        return await super().script_and_reboot_done(node, key=key, script=script, reboot=False)

    async def current_image(self, node: Node) -> str | None:
        installed = await self.agent(node).installed(self.unit(node))
        if installed.state != "installed":
            return None
        reference, release = f"{installed.package}:{installed.version}", self.release(node)
        if (
            installed.package != release.engine
        ):  # such as wazuh-indexer, which has its own versions and is never changed
            return node.image_id
        try:
            return self._catalogue.find(reference).id
        except NotFoundError:  # the installed release may not be in the catalog
            return reference

    async def installed_version(self, node: Node) -> Version | None:
        return (await self.agent(node).installed(self.unit(node))).find_next_version(self.release(node).engine)

    async def find_replaced_version(self, node: Node) -> str:
        installed = await self.agent(node).installed(self.unit(node))
        return str(self.release(node).version) if self._is_replaced(node, installed) else ""

    def _is_replaced(self, node: Node, installed: Installed) -> bool:
        """Whether the installed version differs from the one that the node reported before the task."""
        release = self.release(node)
        return installed.find_next_version(release.engine) not in {None, release.version}

    async def switch(self, node: Node, image: Image, *, key: str, fresh_data: bool) -> bool:
        """Install the staged package, unless the node has this release already."""
        if fresh_data:
            await self.agent(node).empty(key, self.unit(node))
        if self._has(node, image):
            return fresh_data
        install = partial(self._install, node, str(image.engine), str(image.version), key)
        async with self._turns[node.address]:
            is_new = await install()
            if sum(one.address == node.address for one in self._nodes) > 1:
                await install()  # after a crash, the first call may only have waited for another node's job
        return is_new

    async def _install(self, node: Node, package: str, version: str, key: str) -> bool:
        """Install a staged version, retrying after a reboot. Return False if it was already installed."""
        install = partial(self.agent(node).install, key, self.unit(node), package, version)
        is_new = await install()
        deadline, interrupted = Deadline(_INSTALLED_S), 0
        while True:
            seen = await self.agent(node).installing(key)
            if seen.state is JobState.DONE:
                return is_new
            if seen.state is JobState.INTERRUPTED and interrupted < _REBOOTS_MAX:
                interrupted += 1
                await install()
                continue
            if seen.state is not JobState.RUNNING or deadline.missed():
                raise DriverError(
                    f"{package}:{version} is not installed on {node.name}: {seen.failure or seen.state}",
                    remedy=seen.remedy or "try again: Shardlift repeats the installation, and repairs the package",
                )
            await asyncio.sleep(LOOK_S)

    async def restore(self, node: Node, image: Image, *, key: str, zone: str | None = None) -> Restored:
        """Update operator-edited files for the target release. The package has already replaced all others.

        The engine cannot be started until this finishes.
        """
        try:
            changes = await self._restored(node, image, key)
        finally:  # also if a file needs the operator's decision, because they must be able to start the engine
            proposed = await self.agent(node).finish(key, self.unit(node))
        kept = tuple(name.removesuffix(end) for name in proposed for end in _PROPOSED if name.endswith(end))
        return summarize_changes(changes, kept)

    async def _restored(self, node: Node, image: Image, key: str) -> list[Change]:
        """Write all files that need a change, and return the changes."""
        unit = self.unit(node)
        if self._has(node, image):
            return await self.remove_bootstrap(node, image, key=key)
        keeps: tuple[str, ...] = _DEFAULTS
        if (self._kinds.get(node.name) or (await self.agent(node).installed(unit)).kind) != "archive":
            # The package manager has replaced this file, unless an operator had edited it. It may append lines.
            saved = await self.agent(node).saved(key, unit, OPTIONS)  # empty for a link
            present = await self.read(node, OPTIONS)
            keeps = (OPTIONS,) if saved is not None and present and present.startswith(saved) else ()
        changes = await self._changes(node, image, keeps)
        for name, change in changes.items():
            await self.agent(node).write(key, unit, name, change.content)
        return list(changes.values())

    async def check_installation(self, node: Node, image: Image, *, key: str) -> None:
        if not self._has(node, image):
            await self.agent(node).preflight(key, self.unit(node), str(image.engine), str(image.version))

    async def is_unchanged(self, node: Node, *, key: str) -> bool:
        job = await self.agent(node).installing(key)
        if job.incomplete or job.state not in {JobState.NONE, JobState.FAILED}:
            return False
        installed = await self.agent(node).installed(self.unit(node))
        return (installed.version, installed.state) == (str(self.release(node).version), "installed")

    async def _prepare_restore(self, node: Node, package: str, version: str, key: str) -> None:
        """Stage the old release and check that it can be installed, without modifying the node."""
        installed = await self.agent(node).installed(self.unit(node))
        try:
            if installed.kind != "archive":  # its old programs are still there
                await self.stage(node, installed.kind, package, version)
        except DriverError:
            if (installed.version, installed.state) != (version, "installed"):  # otherwise only a repair needs it
                raise
        await self.agent(node).preflight(key, self.unit(node), package, version)

    async def revert(self, node: Node, *, key: str) -> str:
        """Restore the old release and its configuration. The node keeps its data."""
        release = self.release(node)
        package, version = str(release.engine), str(release.version)
        try:
            await self._prepare_restore(node, package, version, key)
        except HostUnreachableError:
            raise
        except DriverError as error:
            raise CannotRevertError(error.message, remedy=error.remedy) from None
        if not await self.agent(node).revert(key, self.unit(node)):
            raise CannotRevertError("it also failed to start before")
        await self.stop(node, timeout_s=_REVERT_STOP_S)
        await self._install(node, package, version, key)
        await self.start(node)
        return f"{package}:{version}"

    async def prepare_return(self, node: Node, image: Image, *, upgrade: str) -> None:
        await self.agent(node).require_programs(Purpose.INSTALL)
        await self.agent(node).require_revertible(upgrade, self.unit(node))
        await self._prepare_restore(node, str(image.engine), str(image.version), upgrade)

    async def take_back(self, node: Node, image: Image, *, key: str, upgrade: str) -> Restored:
        """Restore the pre-upgrade backup, then empty the data directories.

        If the restore cannot start, nothing changes.
        """
        agent, unit = self.agent(node), self.unit(node)
        await self._install(node, str(image.engine), str(image.version), upgrade)
        changes = await self.remove_bootstrap(node, image, key=upgrade)
        await agent.empty(key, unit)
        await agent.finish(upgrade, unit)
        return summarize_changes(changes)

    async def rehearse_rollback(self, node: Node, *, key: str) -> Rehearsal:
        async with self._turns[node.address]:
            try:
                with doing(node.name, "rehearsing the rollback"):
                    return await rehearse_saved_release(
                        self.make_rehearser(node), self.unit(node), rollback_key(key, node)
                    )
            finally:
                with suppress(DriverError):
                    await self.agent_of(node.address).tidy("no-task")

    def _need_package(self, answer: Answer) -> None:
        for kind, package, version in answer.rows("lacks"):
            if self._images.extras.find(f"{package}:{version}", kind) is None:
                raise DriverError(
                    f"no package repository of this host provides its current version, {package} {version}",
                    remedy=advise(
                        "add a repository with that version, or add its {} to Shardlift: `shardlift image add FILE`",
                        kind,
                    ),
                )

    async def keep_release(self, node: Node, *, key: str) -> None:
        """Save the running release for a rollback, first staging its package if the host no longer has it."""
        async with self._turns[node.address]:
            keep = partial(self._kept, "keep", key, node, "release", running=await self.find_replaced_version(node))
            for kind, package, version in (await keep()).rows("lacks"):
                await self.stage(node, kind, package, version)
                if (await keep()).rows("lacks"):
                    raise DriverError(f"{package}:{version} has disappeared from {node.name}", remedy="retry")

    async def verify_kept(self, node: Node, *, key: str) -> Version | None:
        await self.agent(node).require_programs(Purpose.ROLLBACK)
        return await super().verify_kept(node, key=key)

    async def return_to_kept(self, node: Node, *, key: str, attempt: str) -> None:
        async with self._turns[node.address]:
            await super().return_to_kept(node, key=key, attempt=attempt)

    def _has(self, node: Node, image: Image) -> bool:
        """Return whether the node already ran this release before the task, so that no package needs to change."""
        return self.release(node) == _release(image)

    def release(self, node: Node) -> Release:
        """Return the release that the node ran before the task. An ID not in the catalog is `engine:version`."""
        try:
            return _release(self._catalogue.find(node.image_id))
        except NotFoundError:
            engine, _, version = node.image_id.partition(":")
            return Release(EngineKind(engine), Version.parse(version), secured=True)

    async def discard(self, node: Node, *, key: str) -> None:
        await super().discard(node, key=key)
        await self.agent(node).discard(key, self.unit(node))

    async def tidy(self, *, key: str, hosts: Collection[str] = ()) -> None:
        await on_each(self._hosts.values(), lambda node: self.agent(node).tidy(key))
        for address in {*hosts} - {*self._hosts}:
            # The host may be gone for good. No engine starts there until it has been cleaned up.
            with suppress(HostUnreachableError, OutdatedAgentError):
                await self.agent_of(address).require_current("clean up a spare host safely")
                await self.agent_of(address).tidy(key)

    def agent(self, node: Node) -> HostAgent:
        return self.agent_of(node.address).patient

    def settings_files(self, node: Node) -> tuple[str]:
        return (f"{self.release(node).engine}.yml",)

    def unit(self, node: Node) -> str:
        if node.name not in self._units:
            raise DriverError(
                f"Shardlift does not know the systemd unit of {node.name}",
                remedy=advise("run `shardlift cluster adopt` again, with --ssh"),
            )
        return self._units[node.name]


def _keeps(kind: str, edited: Collection[str]) -> tuple[str, ...]:
    """Return the default configuration files that no package manager will replace."""
    return _DEFAULTS if kind == "archive" else (OPTIONS,) * (OPTIONS in edited)


def _release(image: Image) -> Release:
    return Release(image.engine, image.version, secured=True)


def _java(report: HostReport, image: Image) -> int:
    """Return the Java feature release that will run the node: the host's own, or the newest that the image supports.

    With a bundled JDK, the result is the same before and after the installation.
    """
    if report.java.startswith(f"{report.home}/jdk/"):
        return image.java_max
    release = report.java_version.removeprefix("1.").partition(".")[0]
    return int(release) if release.isdecimal() else image.java_max
