"""Rollback for Compose projects. The old data and the old image are both saved inside the node's data mount."""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Mapping

from shardlift.errors import DriverError
from shardlift.hosts.activity import doing
from shardlift.hosts.agent.keeper import rollback_key
from shardlift.hosts.compose.driver import ComposeDriver
from shardlift.hosts.compose.helper import Helper
from shardlift.hosts.compose.image_archive import find_defect, require_complete
from shardlift.hosts.compose.rehearsal import ComposeRehearsal
from shardlift.hosts.compose.state import State
from shardlift.hosts.compose.switching import require_undoable, switch_back
from shardlift.hosts.compose.verification import verify_dashboards, verify_node_recovery
from shardlift.hosts.protocol import HostUnreachableError, Keeper
from shardlift.model import Node, Rehearsal, Version


class ComposeKeeper(ComposeDriver, Keeper):
    """The Compose driver with rollback support. As for other installation types, `shell/kept.sh` handles the data."""

    async def keep_problems(self, nodes: Collection[Node]) -> Mapping[str, str]:
        services, problems = self._services, {}
        exportable: set[str] = set()
        for node in nodes:
            try:
                with doing(node.name, "checking that it can store rollback data"):
                    helper = await self._open_helper(node, create=False)
                    mounts = map(helper.container.find_mount, self._get_place(node).data_paths)
                    if any(mount is None or mount.kind == "tmpfs" for mount in mounts):
                        problems[node.name] = "its data is on neither a volume nor a bind mount"
                        continue
                    argv = ("docker", "image", "inspect", "--format", "{{.Size}}", helper.container.image_id)
                    size = await services.docker.run(*argv, action="inspect the old image")
                    await helper.call("keepable", "none", size.decode().strip())
                    if helper.container.image_id not in exportable:
                        await self._require_exportable(helper)
                        exportable.add(helper.container.image_id)
            except HostUnreachableError:
                raise
            except DriverError as error:
                problems[node.name] = error.explanation.removeprefix(f"{services.docker.host.name}: ")
        return problems

    async def keep_release(self, node: Node, *, key: str) -> None:
        """Save the node's release for a rollback.

        One node also stores a copy of the image, because `docker system prune` deletes images that no container uses.
        """
        services, service, kept = self._services, self._get_place(node).service, rollback_key(key, node)
        helper = await self._open_helper(node)
        async with services.state.update() as state:
            if any(not other.startswith(key) for other in state.kept.values()):  # of a cluster that was forgotten
                state.kept, state.archives, state.returned = {}, {}, {}
            state.kept[service] = kept
        await helper.call("keep", kept, "release")
        async with services.planning:
            image_id = helper.container.image_id
            if image_id not in (await services.state.read()).archives:
                digest = await helper.save_image(kept, image_id)
                require_complete(helper.container.image, await helper.list_stored_image(kept, digest))
                async with services.state.update() as state:
                    state.archives[image_id] = service, digest

    async def keep_data(self, node: Node, *, key: str) -> int:
        place = self._get_place(node)
        helper = self._services.make_helper(place, await self._services.hold(place))
        return int((await helper.ask("keep", rollback_key(key, node), "data", timeout_s=3600)).text("bytes"))

    async def verify_kept(self, node: Node, *, key: str) -> Version | None:
        await (await self._open_helper(node)).call("verify", rollback_key(key, node))
        upgrade = await self._require_upgrade(key)
        await require_undoable(self._services, upgrade)
        place, state = self._get_place(node), await self._services.state.read()
        await verify_node_recovery(self._services, place.service)
        await verify_dashboards(self._services, upgrade.dashboards.keys() & upgrade.switched)
        await self._load_old_image(state, place.service)
        plan = state.find_plan(place.service)
        return None if plan is None else await self._services.images.read_version(plan.old_image_id, place.home)

    async def rehearse_rollback(self, node: Node, *, key: str) -> Rehearsal:
        services, place = self._services, self._get_place(node)
        plan, engine = (await self._require_upgrade(key)).nodes[place.service], str(self._get_release(node).engine)
        async with services.planning:
            with doing(node.name, "rehearsing the rollback"):
                rehearsal = ComposeRehearsal(services, place, await services.require(place.service), plan, engine)
                return await rehearsal.rehearse_rollback(rollback_key(key, node))

    async def data_untouched(self, node: Node, *, key: str) -> bool:
        helper = await self._open_helper(node)
        return (await helper.ask("untouched", rollback_key(key, node), timeout_s=3600)).text("untouched") == "yes"

    async def return_to_kept(self, node: Node, *, key: str, attempt: str) -> None:
        """Restore the node's rollback data, then switch the Compose files back to the old image."""
        services, place = self._services, self._get_place(node)
        state, upgrade = await services.state.read(), await self._require_upgrade(key)
        if state.returned.get(place.service) == attempt and place.service not in state.incomplete:
            return
        helper = services.make_helper(place, await services.hold(place))
        await self._load_old_image(state, place.service)
        async with services.state.update() as state:
            state.incomplete.add(place.service)
        await helper.call("return", rollback_key(key, node), hashlib.sha256(attempt.encode()).hexdigest())
        for service in (*upgrade.dashboards, place.service):
            await switch_back(services, service)
        async with services.state.update() as state:
            state.incomplete.discard(place.service)
            state.returned[place.service] = attempt

    async def free_kept(self, node: Node, *, key: str) -> None:
        services, service, kept = self._services, self._get_place(node).service, rollback_key(key, node)
        await (await self._open_helper(node, create=False)).call("free", kept)
        async with services.state.update() as state:
            if state.kept.get(service) != kept:
                return
            del state.kept[service]
            state.returned.pop(service, None)
            state.archives = {image: place for image, place in state.archives.items() if place[0] != service}
            if not state.kept and state.upgrade is not None and state.upgrade.key == key:
                state.upgrade, state.definitions = None, {}
        if state.upgrade is None:
            await services.images.remove_staged()

    async def _require_exportable(self, helper: Helper) -> None:
        """Raise DriverError unless Docker can export a complete archive of the image.

        This reads the whole image, so it runs only with the containerd image store, which can lack layers.
        """
        argv = ("docker", "info", "--format", "{{.DriverStatus}}")
        if b"io.containerd.snapshotter" in await self._services.docker.run(*argv, action="identify the image store"):
            require_complete(helper.container.image, await helper.list_image(helper.container.image_id))

    async def _open_helper(self, node: Node, *, create: bool = True) -> Helper:
        services, place = self._services, self._get_place(node)
        await services.pull_helper()
        return (
            await services.open_helper(place)
            if create
            else services.make_helper(place, await services.require(place.service))
        )

    async def _load_old_image(self, state: State, service: str) -> None:
        services, plan = self._services, state.find_plan(service)
        if plan is None or await services.docker.find_image(plan.old_image_id):
            return
        if plan.old_image_id in state.archives:
            owner, digest = state.archives[plan.old_image_id]
            node = next(one for one in self._nodes if self._get_place(one).service == owner)
            helper, kept = await self._open_helper(node), state.kept[owner]
            # Earlier releases stored archives without layers. Loading one would create an image that cannot start.
            if find_defect(await helper.list_stored_image(kept, digest)):
                await helper.call("verify-image", kept, digest)  # reports an archive that was damaged later
            else:
                await helper.load_image(kept, digest)
        await services.images.require_old(plan.old_image, plan.old_image_id)
