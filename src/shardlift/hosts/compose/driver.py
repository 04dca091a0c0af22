"""The driver for Compose projects.

While a stopped node is being changed, its service is on hold: a placeholder runs instead of the engine.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress

from shardlift.errors import DriverError
from shardlift.hosts.compose import dashboards, verification
from shardlift.hosts.compose.comparison import ComposeSandbox
from shardlift.hosts.compose.file_edit import FileEdit
from shardlift.hosts.compose.inspection import ComposeInspection
from shardlift.hosts.compose.last_start import explain_container_exit
from shardlift.hosts.compose.pending_edits import PendingEditError
from shardlift.hosts.compose.sandbox import NodeCopy
from shardlift.hosts.compose.services import Services
from shardlift.hosts.compose.settings_edits import SettingsChange, remove_bootstrap_variables
from shardlift.hosts.compose.sidecars import finish_sidecars, reattach_sidecars
from shardlift.hosts.compose.state import ServicePlan, Upgrade
from shardlift.hosts.compose.switching import finalize_files, switch_back, switch_forward
from shardlift.hosts.configuration.moved_settings import without_bootstrap
from shardlift.hosts.protocol import Backup, CannotRevertError, ProcessSeen, Restored, Revertible, Sandbox, Stopped
from shardlift.hosts.ssh.scripts import forget_script, run_script
from shardlift.images.catalogue import Catalogue
from shardlift.model import Image, Node, PluginSeen, Severity, Version
from shardlift.system.program import Ended

_REVERT_STOP_S = 60.0


class ComposeDriver(ComposeInspection, Revertible):
    """The Compose driver for rolling tasks, reverts and rejections. `ComposeKeeper` adds rollback support."""

    def __init__(self, services: Services, nodes: Collection[Node], catalogue: Catalogue) -> None:
        super().__init__(services, nodes, catalogue)
        self._restart_counts: dict[str, int] = {}  # of the containers that this run has started
        self._has_planned = False

    async def process(self, node: Node) -> ProcessSeen | None:
        """Return the node's running process, or None.

        A container that has restarted counts as exited, because Docker reports it as running between crashes.
        """
        container = await self._services.find(self._get_place(node).service)
        if container is None or not container.is_active or not container.pid:
            return None
        if container.restart_count > self._restart_counts.get(container.id, container.restart_count):
            return None
        return ProcessSeen(container.pid, container.started_at_s)

    async def log_tail(self, node: Node, lines: int = 40) -> tuple[str, ...]:
        container = await self._services.find(self._get_place(node).service)
        return () if container is None else await self._services.read_log(container, lines)

    async def explain_exit(self, node: Node) -> str:
        container = await self._services.find(self._get_place(node).service)
        return "" if container is None else await explain_container_exit(self._services, container)

    def sandbox(self, node: Node, *, key: str) -> Sandbox:
        del key
        place = self._get_place(node)

        async def stage(image: Image) -> ServicePlan:
            await self._stage(await self._plan(image))
            upgrade = await self._plan(image)  # with the image present, it includes mounted JVM options
            assert upgrade is not None, "the sandbox has compared the releases"
            return upgrade.nodes[place.service]

        return ComposeSandbox(self._services, place, str(self._get_release(node).engine), stage)

    async def check_installation(self, node: Node, image: Image, *, key: str) -> None:
        """Record the plan, stage its images, and repeat the checks: the files may have changed since the request."""
        services, place = self._services, self._get_place(node)
        async with services.planning:
            if not self._has_planned:
                await self._record_plan(image, key)
                self._has_planned = True
        state = await services.state.read()
        if not state.is_switched(place.service):
            await verification.verify_node(services, place, str(self._get_release(node).version))
        if state.upgrade is not None and state.upgrade.key == key and not state.upgrade.switched:
            await verification.verify_dashboards(services, state.upgrade.dashboards, image.version)
        if (plan := state.find_plan(place.service)) is not None:
            await services.project.rewrite(apply=plan.edits, dry_run=True)

    async def _record_plan(self, image: Image, key: str) -> None:
        """Plan the upgrade and store the plan.

        The plan is recomputed until the first service has been switched, because the user may have edited the files.
        """
        upgrade = (await self._services.state.read()).upgrade
        if upgrade is not None and upgrade.key == key and upgrade.switched:
            await self._stage(upgrade)
            return
        await self._stage(await self._plan(image))
        if (upgrade := await self._plan(image, key)) is not None:
            for finding in await self._check_images(upgrade, image):
                if finding.severity is Severity.BLOCK:
                    raise DriverError(f"{finding.reason} ({finding.evidence})", remedy=finding.remedy)
            async with self._services.state.update() as state:
                state.upgrade = upgrade

    async def confirm_data_paths(self, node: Node, *, key: str, node_id: str) -> None:
        del node_id  # the paths are those of the running engine, and a new container must have the same volumes
        await (await self._services.open_helper(self._get_place(node))).call("data-paths", key)

    async def stop_dashboards(self) -> None:
        if (upgrade := (await self._services.state.read()).upgrade) is not None and upgrade.dashboards:
            await dashboards.stop_dashboards(self._services, list(upgrade.dashboards))

    async def stop(self, node: Node, *, timeout_s: float) -> Stopped:
        return await self._services.stop(self._get_place(node).service, timeout_s)

    async def start(self, node: Node, *, bootstrap: tuple[str, ...] = ()) -> ProcessSeen:
        del bootstrap
        container = await self._services.start(self._get_place(node))
        self._restart_counts[container.id] = container.restart_count
        state = await self._services.state.read()
        if state.stopped and not state.incomplete and not (state.upgrade and state.upgrade.switched):
            with suppress(DriverError):  # after a failure, no later sub-step would start them
                for service in sorted(state.stopped):
                    await dashboards.resume_dashboards(self._services, service)
        with suppress(DriverError):  # a sidecar must not cause a revert; `finish_installation` reports its failure
            await reattach_sidecars(self._services)
        return ProcessSeen(container.pid, container.started_at_s)

    async def backup(self, node: Node, *, key: str) -> Backup:
        """Back up the configuration directory if it is mounted.

        Plugins that the target image lacks are omitted, because the check has already reported them.
        """
        services, place = self._services, self._get_place(node)
        saved = await (await services.open_helper(place)).ask("backup", key, timeout_s=300)
        plan = (await services.state.read()).find_plan(place.service)
        plugins = await self.plugins(node)
        for image in (plan.old_image_id, plan.staged) if plan else ():
            names = (await services.images.read_contents(image, place.home)).plugins
            plugins = tuple(plugin for plugin in plugins if plugin.name in names)
        return Backup(saved.text("digest"), saved.texts("file"), plugins)

    async def current_image(self, node: Node) -> str | None:
        state, service = await self._services.state.read(), self._get_place(node).service
        if service in state.incomplete:
            return None
        if state.upgrade is None or service not in state.upgrade.nodes:
            return node.image_id
        return state.upgrade.release if state.is_switched(service) else state.upgrade.nodes[service].old_release

    async def installed_version(self, node: Node) -> Version | None:
        """Return the version that the next start would run, or None if unknown.

        A restart keeps the container and its image. A new container gets the image that the tag currently refers to.
        """
        services, place = self._services, self._get_place(node)
        state, container = await services.state.read(), await services.find(place.service)
        if container is not None and not container.is_held and place.service not in state.data_sources:
            return await services.images.read_version(container.image_id, place.home)
        if state.upgrade is not None and place.service in state.upgrade.nodes:
            return None  # `start` requires the exact image of the plan
        service = (await services.project.resolve())["services"].get(place.service, {})
        image = service.get("image", f"{services.docker.project.name}-{place.service}")
        return await services.images.read_version(image, place.home)

    async def switch(self, node: Node, image: Image, *, key: str, fresh_data: bool) -> bool:
        services, place = self._services, self._get_place(node)
        helper = services.make_helper(place, await services.hold(place))
        if fresh_data:
            await self._remove_bootstrap(node)
            await helper.call("empty", key)
        if self._has_release(node, image):
            return fresh_data
        state = await services.state.read()
        if state.upgrade is None or state.upgrade.key != key:
            raise DriverError("the record of this upgrade is missing on the Docker host", remedy="start a new upgrade")
        if place.service not in {*state.upgrade.fingerprints, *state.kept}:
            fingerprint = await helper.call("fingerprint", key)
            async with services.state.update() as current:
                (current.upgrade or state.upgrade).fingerprints[place.service] = fingerprint
        await switch_forward(services, place.service)
        return not state.is_switched(place.service)

    async def restore(self, node: Node, image: Image, *, key: str, zone: str | None = None) -> Restored:
        """Report the configuration changes. They were already applied together with the new image."""
        del zone
        upgrade = (await self._services.state.read()).upgrade
        if upgrade is None or upgrade.key != key or self._has_release(node, image):
            return Restored(already=False, translated=(), kept=())
        plan = upgrade.nodes[self._get_place(node).service]
        return Restored(
            already=False, translated=plan.settings.notes, kept=(), diffs=tuple(one.diff for one in plan.edits)
        )

    async def plugins(self, node: Node) -> tuple[PluginSeen, ...]:
        services, place = self._services, self._get_place(node)
        state = await services.state.read()
        if (plan := state.find_plan(place.service)) is None:
            image = (await services.require(place.service)).image_id
        else:
            image = plan.staged if state.is_switched(place.service) else plan.old_image_id
        contents = await services.images.read_contents(image, place.home)
        return tuple(PluginSeen(name, contents.release.partition(":")[2]) for name in contents.plugins)

    async def run_script(
        self, node: Node, script: bytes, *, key: str, environment: Mapping[str, str], timeout_s: float
    ) -> Ended:
        """Run an operator's script on the Docker host."""
        agent, key = await self._services.open_helper(self._get_place(node)), f"{key}-{node.id}"
        return await run_script(agent, node.name, script, key=key, environment=environment, timeout_s=timeout_s)

    async def discard(self, node: Node, *, key: str) -> None:
        place = self._get_place(node)
        helper = await self._services.open_helper(place)
        self._restart_counts.pop(helper.container.id, None)
        await forget_script(helper, f"{key}-{node.id}")
        if await self._services.docker.find_image(helper.image):  # a restart works without it
            await helper.call("discard", key)
        async with self._services.state.update() as state:
            state.data_sources.pop(place.service, None)

    async def finish_installation(self, *, key: str, timeout_s: float) -> None:
        services = self._services
        async with services.planning:
            await reattach_sidecars(services)
            state = await services.state.read()
            upgrade = state.upgrade
            switched = upgrade.switched & upgrade.nodes.keys() if upgrade else set()
            is_upgraded = upgrade is not None and upgrade.key == key and switched == upgrade.nodes.keys()
            if upgrade is not None and is_upgraded:
                await self._switch_dashboards(upgrade)
                await finalize_files(services)
            if is_upgraded or not switched:
                await dashboards.start_dashboards(services, timeout_s)
            await finish_sidecars(services)
            if upgrade is not None and (is_upgraded or state.returned):
                await verification.verify_result(services, upgrade.plans)

    async def _switch_dashboards(self, upgrade: Upgrade) -> None:
        services, waiting = self._services, sorted(upgrade.dashboards.keys() - upgrade.switched)
        await self._stage(upgrade)
        await verification.verify_dashboards(services, waiting)
        for service in waiting:
            await services.pending_edits.require_none(service)
        await dashboards.stop_dashboards(services, waiting)
        for service in upgrade.dashboards:
            await switch_forward(services, service)

    async def revert(self, node: Node, *, key: str) -> str:
        """Restore the old image, unless the new version has already written the node's metadata."""
        services, place = self._services, self._get_place(node)
        upgrade = await self._require_upgrade(key)
        await self.stop(node, timeout_s=_REVERT_STOP_S)
        helper, before = await services.open_helper(place), upgrade.fingerprints.get(place.service)
        if place.service in upgrade.switched and before != await helper.call("fingerprint", key):
            raise CannotRevertError("the new version has already upgraded its data")
        helper = services.make_helper(place, await services.hold(place))
        await helper.call("restore", key)
        await switch_back(services, place.service)
        await self.start(node)
        release = self._get_release(node)
        return f"{release.engine}:{release.version}"

    async def prepare_return(self, node: Node, image: Image, *, upgrade: str) -> None:
        del image
        services, service = self._services, self._get_place(node).service
        plan = (await self._require_upgrade(upgrade)).nodes[service]
        await services.pull_helper()
        await services.images.require_old(plan.old_image, plan.old_image_id)
        await services.project.rewrite(apply=plan.edits, dry_run=True)
        await self._plan_bootstrap_removal(node)
        await verification.verify_node_recovery(services, service)

    async def take_back(self, node: Node, image: Image, *, key: str, upgrade: str) -> Restored:
        del image
        services, place = self._services, self._get_place(node)
        helper = services.make_helper(place, await services.hold(place))
        async with services.state.update() as state:
            state.incomplete.add(place.service)
        await helper.call("restore", upgrade)
        await switch_back(services, place.service)
        removed = await self._remove_bootstrap(node)
        await helper.call("empty", key)
        async with services.state.update() as state:
            state.incomplete.discard(place.service)
        return Restored(already=False, translated=(), kept=(), diffs=tuple(edit.diff for edit in removed))

    async def tidy(self, *, key: str, hosts: Collection[str] = ()) -> None:
        """Clean up after a task. Pulled images are kept, like those that the user pulls."""
        del hosts
        services = self._services
        await NodeCopy(services, self._get_place(self._nodes[0])).remove()
        state = await services.state.read()
        if key != "no-task":
            for place in services.docker.project.nodes.values():
                container = await services.find(place.service)
                if container is not None and container.find_mount(place.config):
                    await services.make_helper(place, container).call("tidy", key)
            if not state.incomplete:
                await self._resume_other_services(state.stopped)
            async with services.state.update() as state:
                if not state.incomplete:
                    state.stopped, state.sidecars, state.definitions = set(), {}, {}
                if state.upgrade is not None and state.upgrade.key == key and not state.kept:
                    state.upgrade = None
                for container in await services.docker.list_services():
                    if container.is_active:
                        state.data_sources.pop(container.service, None)
        if state.upgrade is None:
            await services.images.remove_staged()

    async def _resume_other_services(self, stopped: Collection[str]) -> None:
        """Restart the dashboards and sidecars that an aborted task left behind, except those with pending edits."""
        for service in sorted(stopped):
            with suppress(PendingEditError):
                await dashboards.resume_dashboards(self._services, service)
        with suppress(PendingEditError):
            await reattach_sidecars(self._services)

    async def _require_upgrade(self, key: str) -> Upgrade:
        upgrade = (await self._services.state.read()).upgrade
        if upgrade is None or upgrade.key != key:
            raise CannotRevertError(
                "the record of the upgrade is missing on the Docker host",
                remedy=f"restore {self._services.state.path}, if you have a copy",
            )
        return upgrade

    async def _plan_bootstrap_removal(self, node: Node) -> SettingsChange:
        services, place = self._services, self._get_place(node)
        container, name = await services.require(place.service), f"{self._get_release(node).engine}.yml"
        own = await services.read_file(container, f"{place.config}/{name}") or b""
        sources = await services.project.load()
        change = await remove_bootstrap_variables(services.project, sources, place.service, self._get_release(node))
        return change.with_file(container, place.config, name, own, without_bootstrap(own, name))

    async def _remove_bootstrap(self, node: Node) -> tuple[FileEdit, ...]:
        """Remove the initial master nodes setting, so that a node without data cannot form its own cluster."""
        async with self._services.editing:
            edits = (await self._plan_bootstrap_removal(node)).edits
            await self._services.project.rewrite(apply=edits)
        return edits
