"""Sidecars: services that use the network, processes, IPC or volumes of another service's container.

A sidecar loses these when that container restarts or is replaced, although Docker still reports it as running.
`Services.stop` records the sidecars, so that any later process can reattach them.
"""

import posixpath
import re
from collections.abc import AsyncIterator, Sequence

from shardlift.errors import DriverError
from shardlift.hosts.compose.container import Container, is_within_directory, list_sidecars
from shardlift.hosts.compose.drift import check_drift
from shardlift.hosts.compose.findings import make_blocker, make_warning
from shardlift.hosts.compose.last_start import explain_container_exit
from shardlift.hosts.compose.project import Sources
from shardlift.hosts.compose.services import Services
from shardlift.messages.formatting import format_names
from shardlift.model import Finding

_TEMPORARY = ("/tmp", "/var/tmp", "/run", "/var/run", "/var/cache", "/var/log")  # noqa: S108


async def check_sidecars(services: Services, sources: Sources, parent: Container) -> AsyncIterator[Finding]:
    """Yield findings about the effects of recreating this container's sidecars."""
    project = services.docker.project
    nodes = {node.service for node in project.nodes.values()}
    for sidecar in list_sidecars(await services.docker.list_services(), parent.service):
        evidence = f"it uses the network, processes or volumes of {parent.service}"
        if sidecar.service in nodes:
            reason = "this node depends on the container of another service that must be replaced"
            yield make_blocker(sidecar.service, reason, evidence, "remove its network_mode, pid, ipc or volumes_from")
        elif drift := await check_drift(services, sources, sidecar):
            yield drift
        elif files := await _list_container_only_files(services, sidecar):
            reason = "this service will be recreated too, and will lose the files that exist only in its container"
            remedy = "if it does not create them again when it starts, move them to a volume first"
            yield make_warning(sidecar.service, reason, f"{evidence}, and has {format_names(files)}", remedy)
        else:
            yield make_warning(
                sidecar.service, "this service will be recreated too", evidence, "expect a short interruption"
            )
    async for finding in check_external_sidecars(services, parent):
        yield finding


async def check_external_sidecars(services: Services, parent: Container) -> AsyncIterator[Finding]:
    """Warn about sidecars outside the project, which Shardlift cannot recreate because it lacks their definitions."""
    for container in await services.docker.list_containers("status=running"):
        is_foreign = container.get_label("project") != services.docker.project.name
        if is_foreign and any(map(parent.has_name, container.namespaces_from)):
            yield make_warning(
                container.name,
                "a container outside the project will be cut off",
                f"it uses the network or processes of {parent.service}",
                "recreate it after the task",
            )


async def _list_container_only_files(services: Services, container: Container) -> list[str]:
    action = f"compare {container.service} with its image"
    output = await services.docker.run("docker", "diff", container.id, action=action)
    changed = set(re.findall(r"(?m)^[AC] (.*)$", output.decode(errors="replace")))
    files = sorted(changed - set(map(posixpath.dirname, changed)))
    ignored = (*_TEMPORARY, *(mount.target for mount in container.mounts))
    return [path for path in files if not any(is_within_directory(path, directory) for directory in ignored)]


async def reattach_sidecars(services: Services) -> list[str]:
    """Restart or recreate the recorded sidecars whose parents are running again, and return their names. Idempotent."""
    attached = []
    async with services.attach_lock:
        state = await services.state.read()
        for service, names in state.sidecars.items():
            parents = [
                container
                for name in names
                if (container := await services.find_container(name)) is not None and container.is_active
            ]
            if len(parents) == len(names) and service not in state.stopped:
                await _reattach_sidecar(services, service, parents)
                attached.append(service)
    return attached


async def _reattach_sidecar(services: Services, service: str, parents: Sequence[Container]) -> None:
    containers = await services.docker.list_services(service)
    is_detached = any(not candidate.is_attached_to(parent) for candidate in containers for parent in parents)
    if not containers or is_detached or any(candidate.status == "created" for candidate in containers):
        await services.replace_container(service, force=True)
        return
    started_s = max(parent.started_at_s for parent in parents)
    for container in containers:
        if not container.is_active or (container.namespaces_from and container.started_at_s < started_s):
            await services.docker.run("docker", "restart", container.id, action=f"restart {service}")


async def finish_reattaching_sidecars(services: Services) -> None:
    """Reattach the sidecars a final time, in case one exited because its node was not ready yet."""
    for service in await reattach_sidecars(services):
        container = await services.require_container(service)
        if container.status != "running" and container.exit_code:
            raise DriverError(
                f"the nodes are running, but {service} has exited: {await explain_container_exit(services, container)}",
                remedy="fix the cause, start the service, then try again",
            )
        async with services.state.update() as state:
            state.sidecars.pop(service, None)
