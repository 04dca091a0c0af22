"""Read-only detection of drift between a container and the Compose files that define it."""

import posixpath
from collections.abc import Collection

from shardlift.hosts.compose.container import HOLD_MESSAGE, Container
from shardlift.hosts.compose.definitions import unescape_dollars
from shardlift.hosts.compose.findings import make_blocker
from shardlift.hosts.compose.pending_edits import advise_resolving_pending_edit
from shardlift.hosts.compose.project import Sources
from shardlift.hosts.compose.services import Services
from shardlift.hosts.compose.variables import (
    advise_setting_variables,
    list_missing_variables,
    list_references,
    parse_env_file,
)
from shardlift.messages.formatting import format_names
from shardlift.messages.remedy import advise
from shardlift.model import Finding

_DRIFT_REASON = "the Compose files differ from the running container"
_INJECTION_DIRECTORIES = {"configs": "/", "secrets": "/run/secrets"}


async def check_drift(services: Services, sources: Sources, container: Container) -> Finding | None:
    """Return a finding if a new container would differ, because of a pending edit or a missing variable."""
    service = container.service
    docker = services.docker
    if service not in sources.services:
        remedy = "restore its definition, or start the nodes from the same files and adopt the project again"
        return make_blocker(service, _DRIFT_REASON, f"{format_names(docker.project.files)} does not define it", remedy)
    if HOLD_MESSAGE in str(sources.services[service].get("entrypoint")):  # an interrupted task has written this
        return None
    if not await services.project.needs_recreation(service):
        return await _check_injected_files(services, sources, container)
    environment = sources.services[service].get("environment", {})
    differing = [name for name, value in environment.items() if _has_changed(value, container.environment.get(name))]
    used = await _list_used_variables(services, sources, service, differing)
    if missing := list_missing_variables(used, sources.env_files.values(), docker.project):
        remedy = advise(
            "{}. If you have edited the service instead, {}",
            *(advise_setting_variables(missing, docker.project), advise_resolving_pending_edit(service)),
        )
        return make_blocker(
            service, _DRIFT_REASON, f"it uses variables that no file sets: {', '.join(missing)}", remedy
        )
    evidence = "`docker compose up -d` would recreate it"
    if differing:
        evidence += f", and change {format_names(differing)}"
    elif await docker.find_image(container.image) != container.image_id:
        evidence += f", because {container.image} now refers to a different image"
    shell = ". If a value comes from your shell, repeat `cluster adopt` with --compose-env NAME"
    return make_blocker(service, _DRIFT_REASON, evidence, advise_resolving_pending_edit(service) + shell)


def _has_changed(resolved: str | None, actual: str | None) -> bool:
    return unescape_dollars(resolved or "") != (actual or "")


async def _list_used_variables(
    services: Services, sources: Sources, service: str, differing: Collection[str]
) -> set[str]:
    """Return the variables that the service's definition refers to and that could explain its drift.

    Entries in the service's environment are searched only if their names are in `differing`.
    """
    environment = sources.services[service].get("environment", {})
    used = {name for name in differing if environment[name] is None}  # these are passed through from the shell
    for file in sources.files:
        definition = file.resolve("services", service) or {}
        used |= list_references([value for key, value in definition.items() if key not in {"environment", "build"}])
        used |= list_references([file.resolve("services", service, "environment", name) for name in differing])
    for text in (await services.project.read_env_files(sources, service)).values():
        used |= list_references([value for name, value in parse_env_file(text).items() if name in differing])
    return used


async def _check_injected_files(services: Services, sources: Sources, container: Container) -> Finding | None:
    """Check for drift in configs and secrets that are defined inline or by an environment variable.

    They need a separate check because Compose copies them into each new container but ignores them in a dry run.
    """
    service = container.service
    project = services.docker.project
    for kind, directory in _INJECTION_DIRECTORIES.items():
        for reference in sources.services[service].get(kind, ()):
            name = reference["source"]
            source = sources.model[kind][name]
            path = posixpath.join(directory, reference.get("target") or name)
            if variable := source.get("environment"):
                if missing := list_missing_variables([variable], sources.env_files.values(), project):
                    evidence = f"{path} needs variables that no file sets: {', '.join(missing)}"
                    return make_blocker(service, _DRIFT_REASON, evidence, advise_setting_variables(missing, project))
            elif content := source.get("content"):
                actual = await services.read_file(container, path) or b""
                if not actual.startswith(unescape_dollars(content).encode()):  # an entrypoint can append to it
                    used = list_references([file.resolve(kind, name) for file in sources.files])
                    missing = list_missing_variables(used, sources.env_files.values(), project)
                    remedy = (
                        advise_setting_variables(missing, project)
                        if missing
                        else advise_resolving_pending_edit(service)
                    )
                    return make_blocker(service, _DRIFT_REASON, f"a new container would get a different {path}", remedy)
    return None
