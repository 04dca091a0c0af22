"""Lifecycle operations for node containers: stop, hold and start.

A stopped container can be started again by a reboot or by the user's `docker compose up -d`. To keep the engine down,
Shardlift puts the service on hold: it replaces the entrypoint with a placeholder in the user's Compose file.
"""

import asyncio
import io
import tarfile

from shardlift.engine_logs.passwords import mask_passwords
from shardlift.errors import DriverError
from shardlift.hosts.compose.container import Container, list_sidecars
from shardlift.hosts.compose.docker import Docker, build_command_error
from shardlift.hosts.compose.file_edit import File
from shardlift.hosts.compose.helper import HelperContainer
from shardlift.hosts.compose.images import DockerImages
from shardlift.hosts.compose.pending_edits import PendingEdits
from shardlift.hosts.compose.project import ProjectFiles, find_defining_file
from shardlift.hosts.compose.shutdown import stop_service
from shardlift.hosts.compose.state import ProjectState, StateFile
from shardlift.hosts.protocol import StopResult
from shardlift.messages.remedy import advise
from shardlift.model.access import ComposeNode

_START_ACTIONS = frozenset({"configs", "secrets", "pre_start", "post_start"})


class Services:
    """The services of one Compose project, shared for the lifetime of a process.

    Three locks serialize concurrent operations: `edit_lock` for file changes, `plan_lock` for the steps that are common
    to all nodes, and `attach_lock` for changes to sidecars.
    """

    def __init__(self, docker: Docker, state_directory: str, helper_image: str) -> None:
        self.docker = docker
        self.helper_image = helper_image
        self.project = ProjectFiles(docker, helper_image)
        self.images = DockerImages(docker, helper_image)
        self.state = StateFile(docker, state_directory)
        self.pending_edits = PendingEdits(docker, self.project, self.state)
        self.edit_lock, self.plan_lock, self.attach_lock = asyncio.Lock(), asyncio.Lock(), asyncio.Lock()

    async def find_container(self, service: str) -> Container | None:
        """Return the service's container. If an interrupted change has left two, prefer the running one."""
        containers = await self.docker.list_services(service)
        return next(
            (container for container in containers if container.is_active), containers[0] if containers else None
        )

    async def require_container(self, service: str) -> Container:
        if (container := await self.find_container(service)) is None:
            raise DriverError(
                f"the service {service} has no container",
                remedy=advise("create it with `docker compose up -d`, then try again"),
            )
        return container

    async def pull_helper_image(self) -> None:
        await self.images.pull_helper()

    async def open_helper(self, node: ComposeNode) -> HelperContainer:
        """Return a helper container that has the node's mounts.

        If the node has no container, for example after `docker compose down`, a stopped one is created to provide them.
        """
        if (container := await self.find_container(node.service)) is None:
            await self.project.recreate(node.service, start=False)
        return self.make_helper(node, container or await self.require_container(node.service))

    def make_helper(self, node: ComposeNode, container: Container) -> HelperContainer:
        return HelperContainer(self.docker, self.helper_image, node, container)

    async def stop(self, service: str, timeout_s: float) -> StopResult:
        await self._record_sidecars(service)
        return await stop_service(self.docker, service, timeout_s)

    async def _record_sidecars(self, service: str) -> None:
        """Record the service's running sidecars, so that they can be reattached later.

        Call this before stopping the service. A sidecar can exit along with the service, and is then indistinguishable
        from one that the user stopped.
        """
        containers = await self.docker.list_services()
        nodes = {node.service for node in self.docker.project.nodes.values()}
        if sidecars := [
            container for container in list_sidecars(containers, service) if container.service not in nodes
        ]:
            async with self.state.update() as state:
                for sidecar in sidecars:
                    parents = {container.service for container in containers if sidecar.is_attached_to(container)}
                    state.sidecars.setdefault(sidecar.service, sorted(parents))

    async def replace_container(self, service: str, *, force: bool) -> None:
        """Recreate and start a service that is not a node. With `force`, recreate it even if Compose sees no change."""
        await self.pending_edits.require_no_edits(service)
        await self.project.recreate(service, *(["--force-recreate"] if force else []), start=True)
        await self.pending_edits.discard_definition(service)

    async def replace_with_placeholder(self, node: ComposeNode) -> Container:
        """Replace a stopped node's container with a placeholder and return it.

        Raises DriverError if the node is running.
        """
        service = node.service
        before = await self.find_container(service)
        if before is not None and before.is_active:
            raise DriverError(
                f"the service {service} was started during the task",
                remedy="try again, and leave it stopped during the task",
            )
        if before is not None and not before.is_placeholder:
            await self.pending_edits.require_no_edits(service)
            async with self.state.update() as state:
                state.data_sources.setdefault(service, list_data_sources(node, before))
        async with self.edit_lock:
            file = find_defining_file(await self.project.read_compose_files(), service)
            await self.project.write(File(file.name), file.text, file.add_placeholder(service))
        if before is not None and before.is_placeholder:
            return before
        await self.project.recreate(service, "--timeout=60", start=True)
        placeholder = await self.require_container(service)
        if not placeholder.is_placeholder:
            await self.stop(service, 60)
            raise DriverError(f"the hold in {file.name} has no effect on {service}", remedy="report this error")
        await self.pending_edits.record_placeholder(service, placeholder.id)
        return placeholder

    async def remove_placeholder_from_files(self, service: str) -> bool:
        """Remove the service's placeholder from the Compose files, and return whether there was one."""
        released = False
        async with self.edit_lock:
            for file in await self.project.read_compose_files():
                text = file.remove_placeholder(service)
                await self.project.write(File(file.name), file.text, text)
                released |= text != file.text
        return released

    async def start(self, node: ComposeNode) -> Container:
        """Start a node unless it is running. Its container is recreated only if a task has changed the node."""
        service = node.service
        state = await self.state.read()
        container = await self.find_container(service)
        if container is None or container.status != "running" or container.is_placeholder:
            if service in state.incomplete:
                raise DriverError(
                    f"{service} must stay stopped, because its image and its data may not match",
                    remedy="retry the rollback or the rejection, which completes it",
                )
            if container is not None and container.status == "restarting":  # `docker start` would not skip the backoff
                await self.stop(service, 0)
            if service in state.data_sources:
                await self.pending_edits.require_no_edits(service)
            released = await self.remove_placeholder_from_files(service)
            if released or container is None or container.is_placeholder or service in state.data_sources:
                container = await self._recreate_and_verify(node, state)
            await self._start_container(container)
            container = await self.require_container(service)
        return container

    async def _start_container(self, container: Container) -> None:
        """Start an existing container.

        If it has never run and has hooks, configs or secrets, it is started through Compose, because `docker start`
        ignores those.
        """
        service = container.service
        if container.status == "created":
            definition = (await self.project.resolve())["services"][service]
            if _START_ACTIONS & definition.keys():
                await self.project.recreate(service, "--no-recreate", start=True)
                return
        await self.docker.run("docker", "start", container.id, action=f"start {service}")

    async def _recreate_and_verify(self, node: ComposeNode, state: ProjectState) -> Container:
        """Recreate the container without starting it, and verify its image and data mounts.

        On a mismatch, put the service back on hold and raise DriverError.
        """
        service = node.service
        await self.project.recreate(service, "--timeout=0", start=False)
        await self.pending_edits.discard_definition(service)
        container = await self.require_container(service)
        plan = state.find_plan(service)
        problem = None
        actual_sources = list_data_sources(node, container)
        if actual_sources != (sources := state.data_sources.get(service, actual_sources)):
            problem = f"its data was in {', '.join(sources)}", "mount that at its data path again"
        elif plan is not None:
            switched = state.is_switched(service)
            if container.image_id != (await self.docker.find_image(plan.staged) if switched else plan.old_image_id):
                expected = plan.new_image if switched else plan.old_image
                problem = f"it would run {container.image}", f"set its image to {expected}"
        if problem is not None and not container.is_active:
            await self.replace_with_placeholder(node)
            raise DriverError(
                f"Shardlift will not start {service}: {problem[0]}", remedy=f"{problem[1]}, then try again"
            )
        return container

    async def read_file(self, container: Container, path: str) -> bytes | None:
        """Return a file as the container sees it, or None. The container need not be running."""
        result = await self.docker.run_unchecked(("docker", "cp", "--follow-link", f"{container.id}:{path}", "-"))
        if result.code:
            if "no such" in result.stderr.lower() or "could not find" in result.stderr.lower():
                return None
            raise build_command_error(f"cannot read {path} in {container.service}", result)
        with tarfile.open(fileobj=io.BytesIO(result.stdout)) as archive:
            content = archive.extractfile(archive.getmembers()[0])
            return None if content is None else content.read()

    async def read_log(self, container: Container, lines: int, *options: str) -> tuple[str, ...]:
        """Return the tail of a container's log with passwords masked. `options` are passed to `docker logs`."""
        script = 'docker logs --tail "$0" "$@" 2>&1'
        result = await self.docker.run_unchecked(("sh", "-c", script, str(lines), *options, container.id))
        return tuple(map(mask_passwords, container.mask_secrets(result.stdout.decode(errors="replace")).splitlines()))


def list_data_sources(node: ComposeNode, container: Container) -> list[str]:
    return [mount.source if (mount := container.find_mount(path)) else "" for path in node.data_paths]
