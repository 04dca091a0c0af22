"""Rollback for Compose projects. The old data and the old image are both saved inside the node's data mount."""

import hashlib
from collections.abc import Collection, Mapping

from shardlift.errors import DriverError
from shardlift.hosts.activity import track_activity
from shardlift.hosts.agent.rollback_driver import make_rollback_key
from shardlift.hosts.compose.driver import ComposeDriver
from shardlift.hosts.compose.helper import HelperContainer
from shardlift.hosts.compose.image_archive import find_archive_defect, require_complete_archive
from shardlift.hosts.compose.image_switch import require_revertible_edits, switch_to_old_image
from shardlift.hosts.compose.rehearsal import ComposeRehearsal
from shardlift.hosts.compose.state import ProjectState
from shardlift.hosts.compose.verification import verify_dashboards, verify_node_recovery
from shardlift.hosts.protocol import HostUnreachableError, RollbackDriver
from shardlift.model import Node, Rehearsal, Version


class ComposeRollbackDriver(ComposeDriver, RollbackDriver):
    """The Compose driver with rollback support.

    The rollback data is managed by `shell/kept.sh`, the same script that the other installation types use.
    """

    async def check_rollback_support(self, nodes: Collection[Node]) -> Mapping[str, str]:
        services = self._services
        problems = {}
        exportable: set[str] = set()
        for node in nodes:
            try:
                with track_activity(node.name, "checking that it can store rollback data"):
                    helper = await self._open_helper(node, create=False)
                    mounts = map(helper.container.find_mount, self._get_compose_node(node).data_paths)
                    if any(mount is None or mount.kind == "tmpfs" for mount in mounts):
                        problems[node.name] = "its data is on neither a volume nor a bind mount"
                        continue
                    argv = ("docker", "image", "inspect", "--format", "{{.Size}}", helper.container.image_id)
                    size = await services.docker.run(*argv, action="inspect the old image")
                    await helper.run_operation("keepable", "none", size.decode().strip())
                    if helper.container.image_id not in exportable:
                        await self._require_exportable(helper)
                        exportable.add(helper.container.image_id)
            except HostUnreachableError:
                raise
            except DriverError as error:
                problems[node.name] = error.explanation.removeprefix(f"{services.docker.host.name}: ")
        return problems

    async def save_rollback_release(self, node: Node, *, task_id: str) -> None:
        """Save the node's release for a rollback.

        One node also stores a copy of the image, because `docker system prune` deletes images that no container uses.
        """
        services = self._services
        service = self._get_compose_node(node).service
        rollback_key = make_rollback_key(task_id, node)
        helper = await self._open_helper(node)
        async with services.state.update() as state:
            if any(not other.startswith(task_id) for other in state.kept.values()):  # of a cluster that was forgotten
                state.kept, state.archives, state.returned = {}, {}, {}
            state.kept[service] = rollback_key
        await helper.run_operation("keep", rollback_key, "release")
        async with services.plan_lock:
            image_id = helper.container.image_id
            if image_id not in (await services.state.read()).archives:
                digest = await helper.save_image(rollback_key, image_id)
                require_complete_archive(
                    helper.container.image, await helper.list_stored_image_contents(rollback_key, digest)
                )
                async with services.state.update() as state:
                    state.archives[image_id] = service, digest

    async def save_rollback_data(self, node: Node, *, task_id: str) -> int:
        spec = self._get_compose_node(node)
        helper = self._services.make_helper(spec, await self._services.replace_with_placeholder(spec))
        return int(
            (await helper.run_verb("keep", make_rollback_key(task_id, node), "data", timeout_s=3600)).get_value("bytes")
        )

    async def verify_rollback_data(self, node: Node, *, task_id: str) -> Version | None:
        await (await self._open_helper(node)).run_operation("verify", make_rollback_key(task_id, node))
        upgrade = await self._require_upgrade_record(task_id)
        await require_revertible_edits(self._services, upgrade)
        spec = self._get_compose_node(node)
        state = await self._services.state.read()
        await verify_node_recovery(self._services, spec.service)
        await verify_dashboards(self._services, upgrade.dashboards.keys() & upgrade.switched)
        await self._load_old_image(state, spec.service)
        plan = state.find_plan(spec.service)
        return None if plan is None else await self._services.images.read_version(plan.old_image_id, spec.home)

    async def rehearse_rollback(self, node: Node, *, task_id: str) -> Rehearsal:
        services = self._services
        spec = self._get_compose_node(node)
        plan = (await self._require_upgrade_record(task_id)).nodes[spec.service]
        engine = str(self._get_release(node).engine)
        async with services.plan_lock:
            with track_activity(node.name, "rehearsing the rollback"):
                rehearsal = ComposeRehearsal(
                    services, spec, await services.require_container(spec.service), engine, plan
                )
                return await rehearsal.rehearse_rollback(make_rollback_key(task_id, node))

    async def is_data_untouched(self, node: Node, *, task_id: str) -> bool:
        helper = await self._open_helper(node)
        response = await helper.run_verb("untouched", make_rollback_key(task_id, node), timeout_s=3600)
        return response.get_value("untouched") == "yes"

    async def restore_rollback_data(self, node: Node, *, task_id: str, attempt: str) -> None:
        """Restore the node's rollback data, then switch the Compose files back to the old image.

        The files must refer to the new image until the data is fully restored.
        """
        services = self._services
        spec = self._get_compose_node(node)
        state = await services.state.read()
        upgrade = await self._require_upgrade_record(task_id)
        if state.returned.get(spec.service) == attempt and spec.service not in state.incomplete:
            return
        helper = services.make_helper(spec, await services.replace_with_placeholder(spec))
        await self._load_old_image(state, spec.service)
        async with services.state.update() as state:
            state.incomplete.add(spec.service)
        await helper.run_operation(
            "return", make_rollback_key(task_id, node), hashlib.sha256(attempt.encode()).hexdigest()
        )
        for service in (*upgrade.dashboards, spec.service):
            await switch_to_old_image(services, service)
        async with services.state.update() as state:
            state.incomplete.discard(spec.service)
            state.returned[spec.service] = attempt

    async def delete_rollback_data(self, node: Node, *, task_id: str) -> None:
        services = self._services
        service = self._get_compose_node(node).service
        rollback_key = make_rollback_key(task_id, node)
        await (await self._open_helper(node, create=False)).run_operation("free", rollback_key)
        async with services.state.update() as state:
            if state.kept.get(service) != rollback_key:
                return
            del state.kept[service]
            state.returned.pop(service, None)
            state.archives = {image: spec for image, spec in state.archives.items() if spec[0] != service}
            if not state.kept and state.upgrade is not None and state.upgrade.key == task_id:
                state.upgrade, state.definitions = None, {}
        if state.upgrade is None:
            await services.images.remove_staging_tags()

    async def _require_exportable(self, helper: HelperContainer) -> None:
        """Raise DriverError unless Docker can export a complete archive of the image.

        This reads the whole image, so it runs only with the containerd image store, which can lack layers.
        """
        argv = ("docker", "info", "--format", "{{.DriverStatus}}")
        if b"io.containerd.snapshotter" in await self._services.docker.run(*argv, action="identify the image store"):
            require_complete_archive(helper.container.image, await helper.list_image(helper.container.image_id))

    async def _open_helper(self, node: Node, *, create: bool = True) -> HelperContainer:
        services = self._services
        spec = self._get_compose_node(node)
        await services.pull_helper_image()
        return (
            await services.open_helper(spec)
            if create
            else services.make_helper(spec, await services.require_container(spec.service))
        )

    async def _load_old_image(self, state: ProjectState, service: str) -> None:
        services = self._services
        plan = state.find_plan(service)
        if plan is None or await services.docker.find_image(plan.old_image_id):
            return
        if plan.old_image_id in state.archives:
            owner, digest = state.archives[plan.old_image_id]
            node = next(candidate for candidate in self._nodes if self._get_compose_node(candidate).service == owner)
            helper = await self._open_helper(node)
            rollback_key = state.kept[owner]
            # Earlier releases stored archives without layers. Loading one would create an image that cannot start.
            if find_archive_defect(await helper.list_stored_image_contents(rollback_key, digest)):
                await helper.run_operation(
                    "verify-image", rollback_key, digest
                )  # reports an archive that was damaged later
            else:
                await helper.load_image(rollback_key, digest)
                await services.images.flush()
        await services.images.require_old_image(plan.old_image, plan.old_image_id)
