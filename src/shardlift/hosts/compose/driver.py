"""The driver for Compose projects.

While a stopped node is being changed, its service is on hold: a placeholder runs instead of the engine.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress

from shardlift.errors import DriverError
from shardlift.hosts.compose import dashboards, verification
from shardlift.hosts.compose.comparison import ComposeSandbox
from shardlift.hosts.compose.definitions import get_environment
from shardlift.hosts.compose.file_edit import FileEdit
from shardlift.hosts.compose.image_switch import finalize_files, switch_to_new_image, switch_to_old_image
from shardlift.hosts.compose.inspection import ComposeInspection
from shardlift.hosts.compose.last_start import explain_container_exit
from shardlift.hosts.compose.pending_edits import PendingEditError
from shardlift.hosts.compose.sandbox import NodeCopy
from shardlift.hosts.compose.services import Services
from shardlift.hosts.compose.settings_edits import (
    SettingsChange,
    list_settings,
    parse_settings,
    remove_bootstrap_variables,
)
from shardlift.hosts.compose.sidecars import finish_reattaching_sidecars, reattach_sidecars
from shardlift.hosts.compose.startup_settings import read_container_settings
from shardlift.hosts.compose.state import ServicePlan, Upgrade
from shardlift.hosts.configuration.moved_settings import plan_bootstrap_removal
from shardlift.hosts.protocol import (
    Backup,
    CannotRevertError,
    ConfigRestoreResult,
    EngineProcess,
    RevertDriver,
    Sandbox,
    StopResult,
)
from shardlift.hosts.ssh.scripts import remove_script_state, run_script
from shardlift.images.catalog import ImageCatalog
from shardlift.messages.destructive_advice import add_warnings
from shardlift.model import Image, Node, ObservedPlugin, Severity, Version
from shardlift.model.system_indices import StartupSettings
from shardlift.processes.subprocesses import ProgramResult

_REVERT_STOP_S = 60.0


class ComposeDriver(ComposeInspection, RevertDriver):
    """The Compose driver for rolling tasks, reverts and rejections. `ComposeRollbackDriver` adds rollback support."""

    def __init__(self, services: Services, nodes: Collection[Node], catalog: ImageCatalog) -> None:
        super().__init__(services, nodes, catalog)
        self._restart_counts: dict[str, int] = {}  # of the containers that this run has started
        self._has_planned = False

    async def find_process(self, node: Node) -> EngineProcess | None:
        """Return the node's running process, or None.

        Also returns None if the container has restarted since this driver started it. Docker reports a container in a
        crash loop as running between crashes.
        """
        container = await self._services.find_container(self._get_compose_node(node).service)
        if container is None or not container.is_active or not container.pid:
            return None
        if container.restart_count > self._restart_counts.get(container.id, container.restart_count):
            return None
        return EngineProcess(container.pid, container.started_at_s)

    async def read_log_tail(self, node: Node, lines: int = 40) -> tuple[str, ...]:
        container = await self._services.find_container(self._get_compose_node(node).service)
        return () if container is None else tuple(map(add_warnings, await self._services.read_log(container, lines)))

    async def explain_exit(self, node: Node) -> str:
        container = await self._services.find_container(self._get_compose_node(node).service)
        return "" if container is None else await explain_container_exit(self._services, container)

    def get_sandbox(self, node: Node, *, job_id: str) -> Sandbox:
        del job_id
        spec = self._get_compose_node(node)

        async def stage_image(image: Image) -> ServicePlan:
            await self._stage_images(await self._plan_upgrade(image))
            upgrade = await self._plan_upgrade(image)  # with the image present, it includes mounted JVM options
            assert upgrade is not None, "the sandbox has compared the releases"
            return upgrade.nodes[spec.service]

        return ComposeSandbox(self._services, spec, str(self._get_release(node).engine), stage_image)

    async def check_installation(self, node: Node, image: Image, *, task_id: str) -> None:
        """Record the upgrade plan, stage its images, and repeat the pre-upgrade checks.

        The checks run again because the Compose files may have changed since the upgrade was requested.
        """
        services = self._services
        spec = self._get_compose_node(node)
        async with services.plan_lock:
            if not self._has_planned:
                await self._record_plan(image, task_id)
                self._has_planned = True
        state = await services.state.read()
        if not state.is_switched(spec.service):
            await verification.verify_node(services, spec, str(self._get_release(node).version))
        if state.upgrade is not None and state.upgrade.key == task_id and not state.upgrade.switched:
            await verification.verify_dashboards(services, state.upgrade.dashboards, image.version)
        if (plan := state.find_plan(spec.service)) is not None:
            await services.project.rewrite(apply=plan.edits, dry_run=True)

    async def _record_plan(self, image: Image, task_id: str) -> None:
        """Plan the upgrade and store the plan.

        The plan is recomputed until the first service has been switched, because the user may have edited the files.
        """
        upgrade = (await self._services.state.read()).upgrade
        if upgrade is not None and upgrade.key == task_id and upgrade.switched:
            await self._stage_images(upgrade)
            return
        await self._stage_images(await self._plan_upgrade(image))
        if (upgrade := await self._plan_upgrade(image, task_id)) is not None:
            for finding in await self._check_images(upgrade, image):
                if finding.severity is Severity.BLOCK:
                    raise DriverError(f"{finding.reason} ({finding.evidence})", remedy=finding.remedy)
            async with self._services.state.update() as state:
                state.upgrade = upgrade

    async def confirm_data_paths(self, node: Node, *, task_id: str, node_id: str) -> None:
        del node_id  # the paths are those of the running engine, and a new container must have the same volumes
        await (await self._services.open_helper(self._get_compose_node(node))).run_operation("data-paths", task_id)

    async def stop_dashboards(self) -> None:
        if (upgrade := (await self._services.state.read()).upgrade) is not None and upgrade.dashboards:
            await dashboards.stop_dashboards(self._services, list(upgrade.dashboards))

    async def suspend_dashboards(self) -> None:
        await dashboards.suspend_dashboards(self._services)

    async def restart_suspended_dashboards(self) -> None:
        await dashboards.restart_suspended_dashboards(self._services)

    async def read_startup_settings(self, node: Node) -> StartupSettings:
        return await read_container_settings(self._services, self._get_compose_node(node))

    async def stop(self, node: Node, *, timeout_s: float) -> StopResult:
        return await self._services.stop(self._get_compose_node(node).service, timeout_s)

    async def start(self, node: Node, *, bootstrap: tuple[str, ...] = ()) -> EngineProcess:
        del bootstrap
        container = await self._services.start(self._get_compose_node(node))
        self._restart_counts[container.id] = container.restart_count
        state = await self._services.state.read()
        if state.stopped and not state.incomplete and not (state.upgrade and state.upgrade.switched):
            with suppress(DriverError):  # after a failure, no later sub-step would start them
                for service in sorted(state.stopped):
                    await dashboards.resume_dashboards(self._services, service)
        with suppress(DriverError):  # a sidecar must not cause a revert; `finish_installation` reports its failure
            await reattach_sidecars(self._services)
        return EngineProcess(container.pid, container.started_at_s)

    async def back_up_config(self, node: Node, *, task_id: str) -> Backup:
        """Back up the configuration directory if it is mounted.

        The backup's plugin list omits plugins that the target image lacks, because the pre-upgrade check has already
        warned about them.
        """
        services = self._services
        spec = self._get_compose_node(node)
        saved = await (await services.open_helper(spec)).run_verb("backup", task_id, timeout_s=300)
        plan = (await services.state.read()).find_plan(spec.service)
        plugins = await self.list_plugins(node)
        for image in (plan.old_image_id, plan.staged) if plan else ():
            names = (await services.images.read_contents(image, spec.home)).plugins
            plugins = tuple(plugin for plugin in plugins if plugin.name in names)
        return Backup(saved.get_value("digest"), saved.get_values("file"), plugins)

    async def fetch_image_id(self, node: Node) -> str | None:
        state = await self._services.state.read()
        service = self._get_compose_node(node).service
        if service in state.incomplete:
            return None
        if state.upgrade is None or service not in state.upgrade.nodes:
            return node.image_id
        return state.upgrade.release if state.is_switched(service) else state.upgrade.nodes[service].old_release

    async def fetch_installed_version(self, node: Node) -> Version | None:
        """Return the version that the next start would run, or None if unknown.

        A restart keeps the container and its image. A new container gets the image that the tag currently refers to.
        """
        services = self._services
        spec = self._get_compose_node(node)
        state = await services.state.read()
        container = await services.find_container(spec.service)
        if container is not None and not container.is_placeholder and spec.service not in state.data_sources:
            return await services.images.read_version(container.image_id, spec.home)
        if state.upgrade is not None and spec.service in state.upgrade.nodes:
            return None  # `start` requires the exact image of the plan
        service = (await services.project.resolve())["services"].get(spec.service, {})
        image = service.get("image", f"{services.docker.project.name}-{spec.service}")
        return await services.images.read_version(image, spec.home)

    async def switch_image(self, node: Node, image: Image, *, task_id: str, fresh_data: bool) -> bool:
        services = self._services
        spec = self._get_compose_node(node)
        helper = services.make_helper(spec, await services.replace_with_placeholder(spec))
        if fresh_data:
            await self._remove_bootstrap_setting(node)
            await helper.run_operation("empty", task_id)
        if self._has_release(node, image):
            return fresh_data
        state = await services.state.read()
        if state.upgrade is None or state.upgrade.key != task_id:
            raise DriverError("the record of this upgrade is missing on the Docker host", remedy="start a new upgrade")
        if spec.service not in {*state.upgrade.fingerprints, *state.kept}:
            fingerprint = await helper.run_operation("fingerprint", task_id)
            async with services.state.update() as current:
                (current.upgrade or state.upgrade).fingerprints[spec.service] = fingerprint
        await switch_to_new_image(services, spec.service)
        return not state.is_switched(spec.service)

    async def restore_config(
        self, node: Node, image: Image, *, task_id: str, zone: str | None = None
    ) -> ConfigRestoreResult:
        """Return a summary of the node's configuration changes, without modifying any file.

        The changes were already applied when the service was switched to the new image.
        """
        del zone
        upgrade = (await self._services.state.read()).upgrade
        if upgrade is None or upgrade.key != task_id or self._has_release(node, image):
            return ConfigRestoreResult(already_done=False, translated=(), preserved_files=())
        plan = upgrade.nodes[self._get_compose_node(node).service]
        return ConfigRestoreResult(
            already_done=False,
            translated=plan.settings.notes,
            preserved_files=(),
            diffs=tuple(edit.diff for edit in plan.edits),
        )

    async def list_plugins(self, node: Node) -> tuple[ObservedPlugin, ...]:
        services = self._services
        spec = self._get_compose_node(node)
        state = await services.state.read()
        if (plan := state.find_plan(spec.service)) is None:
            image = (await services.require_container(spec.service)).image_id
        else:
            image = plan.staged if state.is_switched(spec.service) else plan.old_image_id
        contents = await services.images.read_contents(image, spec.home)
        return tuple(ObservedPlugin(name, contents.release.partition(":")[2]) for name in contents.plugins)

    async def run_script(
        self, node: Node, script: bytes, *, task_id: str, environment: Mapping[str, str], timeout_s: float
    ) -> ProgramResult:
        """Run an operator's script on the Docker host."""
        agent, run_id = await self._services.open_helper(self._get_compose_node(node)), f"{task_id}-{node.id}"
        return await run_script(agent, node.name, script, run_id=run_id, environment=environment, timeout_s=timeout_s)

    async def discard_old_data(self, node: Node, *, task_id: str) -> None:
        spec = self._get_compose_node(node)
        helper = await self._services.open_helper(spec)
        self._restart_counts.pop(helper.container.id, None)
        await remove_script_state(helper, f"{task_id}-{node.id}")
        if await self._services.docker.find_image(helper.image):  # a restart works without it
            await helper.run_operation("discard", task_id)
        async with self._services.state.update() as state:
            state.data_sources.pop(spec.service, None)

    async def finish_installation(self, *, task_id: str, timeout_s: float) -> None:
        services = self._services
        async with services.plan_lock:
            await reattach_sidecars(services)
            state = await services.state.read()
            upgrade = state.upgrade
            switched = upgrade.switched & upgrade.nodes.keys() if upgrade else set()
            is_upgraded = upgrade is not None and upgrade.key == task_id and switched == upgrade.nodes.keys()
            if upgrade is not None and is_upgraded:
                await self._switch_dashboards(upgrade)
                await finalize_files(services)
            if is_upgraded or not switched:
                await dashboards.start_dashboards(services, timeout_s)
            await finish_reattaching_sidecars(services)
            if upgrade is not None and (is_upgraded or state.returned):
                await verification.verify_result(services, upgrade.plans)

    async def _switch_dashboards(self, upgrade: Upgrade) -> None:
        services = self._services
        waiting = sorted(upgrade.dashboards.keys() - upgrade.switched)
        await self._stage_images(upgrade)
        await verification.verify_dashboards(services, waiting)
        for service in waiting:
            await services.pending_edits.require_no_edits(service)
        await dashboards.stop_dashboards(services, waiting)
        for service in upgrade.dashboards:
            await switch_to_new_image(services, service)

    async def revert(self, node: Node, *, task_id: str) -> str:
        """Restore the old image, unless the new version has already written the node's metadata."""
        services = self._services
        spec = self._get_compose_node(node)
        upgrade = await self._require_upgrade_record(task_id)
        await self.stop(node, timeout_s=_REVERT_STOP_S)
        helper = await services.open_helper(spec)
        before = upgrade.fingerprints.get(spec.service)
        if spec.service in upgrade.switched and before != await helper.run_operation("fingerprint", task_id):
            raise CannotRevertError("the new version has already upgraded its data")
        helper = services.make_helper(spec, await services.replace_with_placeholder(spec))
        await helper.run_operation("restore", task_id)
        await switch_to_old_image(services, spec.service)
        await self.start(node)
        release = self._get_release(node)
        return f"{release.engine}:{release.version}"

    async def prepare_rejection(self, node: Node, image: Image, *, upgrade_id: str) -> None:
        del image
        services = self._services
        service = self._get_compose_node(node).service
        plan = (await self._require_upgrade_record(upgrade_id)).nodes[service]
        await services.pull_helper_image()
        await services.images.require_old_image(plan.old_image, plan.old_image_id)
        await services.project.rewrite(apply=plan.edits, dry_run=True)
        await self._plan_bootstrap_removal(node)
        await verification.verify_node_recovery(services, service)

    async def revert_canary(self, node: Node, image: Image, *, task_id: str, upgrade_id: str) -> ConfigRestoreResult:
        del image
        services = self._services
        spec = self._get_compose_node(node)
        helper = services.make_helper(spec, await services.replace_with_placeholder(spec))
        async with services.state.update() as state:
            state.incomplete.add(spec.service)
        await helper.run_operation("restore", upgrade_id)
        await switch_to_old_image(services, spec.service)
        removed = await self._remove_bootstrap_setting(node)
        await helper.run_operation("empty", task_id)
        async with services.state.update() as state:
            state.incomplete.discard(spec.service)
        return ConfigRestoreResult(
            already_done=False, translated=(), preserved_files=(), diffs=tuple(edit.diff for edit in removed)
        )

    async def clean_up(self, *, task_id: str, hosts: Collection[str] = ()) -> None:
        """Remove the sandbox, temporary files and state that a task left behind.

        Pulled images are not deleted; they are treated as if the user had pulled them.
        """
        del hosts
        services = self._services
        await NodeCopy(services, self._get_compose_node(self._nodes[0])).remove()
        state = await services.state.read()
        if task_id != "no-task":
            for spec in services.docker.project.nodes.values():
                container = await services.find_container(spec.service)
                if container is not None and container.find_mount(spec.config):
                    await services.make_helper(spec, container).run_operation("tidy", task_id)
            if not state.incomplete:
                await self._resume_other_services(state.stopped)
            async with services.state.update() as state:
                if not state.incomplete:
                    state.stopped, state.sidecars, state.definitions = set(), {}, {}
                if state.upgrade is not None and state.upgrade.key == task_id and not state.kept:
                    state.upgrade = None
                for container in await services.docker.list_services():
                    if container.is_active:
                        state.data_sources.pop(container.service, None)
        if state.upgrade is None:
            await services.images.remove_staging_tags()

    async def _resume_other_services(self, stopped: Collection[str]) -> None:
        """Restart the Kibana, Dashboards and sidecar services that an aborted task did not bring back up.

        A service is not restarted if the user has edited its definition and not applied the edit.
        """
        for service in sorted(stopped):
            with suppress(PendingEditError):
                await dashboards.resume_dashboards(self._services, service)
        with suppress(PendingEditError):
            await reattach_sidecars(self._services)

    async def _require_upgrade_record(self, task_id: str) -> Upgrade:
        upgrade = (await self._services.state.read()).upgrade
        if upgrade is None or upgrade.key != task_id:
            raise CannotRevertError(
                "the record of the upgrade is missing on the Docker host",
                remedy=f"restore {self._services.state.path}, if you have a copy",
            )
        return upgrade

    async def _plan_bootstrap_removal(self, node: Node) -> SettingsChange:
        services = self._services
        spec = self._get_compose_node(node)
        container = await services.require_container(spec.service)
        name = f"{self._get_release(node).engine}.yml"
        content = await services.read_file(container, f"{spec.config}/{name}") or b""
        sources = await services.project.load()
        change = await remove_bootstrap_variables(
            services.project, sources, spec.service, self._get_release(node), parse_settings(content, name)
        )
        in_file = plan_bootstrap_removal(content, name, list_settings(get_environment(sources.model, spec.service)))
        return change.merge_file_change(container, spec.config, name, content, in_file)

    async def _remove_bootstrap_setting(self, node: Node) -> tuple[FileEdit, ...]:
        """Remove the initial master nodes setting, so that a node without data cannot form its own cluster."""
        async with self._services.edit_lock:
            edits = (await self._plan_bootstrap_removal(node)).edits
            await self._services.project.rewrite(apply=edits)
        return edits
