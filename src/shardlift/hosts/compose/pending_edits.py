"""A guard against applying edits that the user makes while a task is running.

Compose's dry run cannot distinguish such edits from Shardlift's own. Each service definition is therefore recorded when
it is checked, and compared again before its container is replaced.
"""

from collections.abc import Iterable

from shardlift.errors import DriverError
from shardlift.hosts.compose.definitions import hash_definition, list_changed_keys
from shardlift.hosts.compose.docker import Docker
from shardlift.hosts.compose.project import Model, ProjectFiles
from shardlift.hosts.compose.settings_edits import decode_setting
from shardlift.hosts.compose.state import Definition, StateFile
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise
from shardlift.model.discovery import BOOTSTRAP, get_bootstrap_replacement


class PendingEditError(DriverError):
    """Raised if recreating a container would apply a pending edit that the user made to its service."""


class PendingEdits:
    """Recorded service definitions, used to detect edits that the user has not applied."""

    def __init__(self, docker: Docker, project: ProjectFiles, state: StateFile) -> None:
        self._docker = docker
        self._project = project
        self._state = state

    async def record(self, model: Model, services: Iterable[str]) -> None:
        """Record the services' current definitions, so that later edits can be detected.

        The services' containers must match `model`.
        """
        async with self._state.update() as state:
            state.definitions |= {service: Definition(hash_definition(model, service)) for service in services}

    async def record_placeholder(self, service: str, container_id: str) -> None:
        """Record the ID of a service's placeholder container.

        If the user edits the service just before the placeholder is created, the container matches the edited files.
        The ID shows that Shardlift created this container, so the edit is still treated as pending.
        """
        async with self._state.update() as state:
            if service in state.definitions:
                state.definitions[service].placeholder = container_id

    async def discard_definition(self, service: str) -> None:
        """Discard the recorded definition after the container has been replaced.

        If the new container fails, a retry must be able to apply the operator's fix.
        """
        async with self._state.update() as state:
            state.definitions.pop(service, None)

    async def require_no_edits(self, service: str) -> None:
        """Raise PendingEditError if the user has edited the service, and has not applied the edit."""
        state = await self._state.read()
        if (recorded := state.definitions.get(service)) is None:
            return
        model = await self._project.resolve()
        plan = state.find_plan(service)
        own_keys = plan.edited_keys if plan else set()
        if any(node.service == service for node in self._docker.project.nodes.values()):
            own_keys.add("entrypoint")  # set by the placeholder
        own_settings = {*BOOTSTRAP, *get_bootstrap_replacement(BOOTSTRAP)}  # changed when a node is emptied
        edited = [
            key
            for key in list_changed_keys(recorded.digests, hash_definition(model, service))
            if key not in own_keys and decode_setting(key.removeprefix("environment.")) not in own_settings
        ]
        if not edited:
            return
        is_own_placeholder = any(
            container.id == recorded.placeholder for container in await self._docker.list_services(service)
        )
        if is_own_placeholder or await self._project.needs_recreation(service):
            raise PendingEditError(
                f"the service {service} was edited during the task: {format_names(edited)}",
                remedy=advise("{}; then try again", advise_resolving_pending_edit(service)),
            )
        await self.record(model, [service])


def advise_resolving_pending_edit(service: str) -> str:
    up = command("docker compose up -d --no-deps --force-recreate {}", service)
    return advise("undo the edit, or apply it with `{}`", up)
