"""Planning of an upgrade's final edits, which update the version where the user defines it, such as in `.env`."""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from ruamel.yaml.nodes import ScalarNode

from shardlift.errors import DriverError
from shardlift.hosts.compose.container import Container, list_sidecars
from shardlift.hosts.compose.definitions import flatten_definition, list_changed_keys, list_changed_services
from shardlift.hosts.compose.file_edit import File, FileEdit
from shardlift.hosts.compose.image_edits import FinalEdits, ImageChange, VersionedValue
from shardlift.hosts.compose.project import Model, Sources, find_defining_file
from shardlift.hosts.compose.service_editor import ServiceEditor
from shardlift.hosts.compose.services import Services
from shardlift.hosts.compose.settings_edits import decode_setting
from shardlift.hosts.compose.state import ServicePlan
from shardlift.messages.formatting import format_names

_VARIABLE = re.compile(r"\$\{?([A-Za-z_]\w{0,200})")
_ASSIGNMENT = re.compile(r"""(?m)^\ufeff?[ \t]*(?:export[ \t]+)?(\w+)[ \t]*[=:][ \t]*["']?([^\s"'$#]+)""")
_KEEP_TAGS = "keep the exact tags, because the old version cannot open the upgraded data"

Plans = Mapping[str, ServicePlan]


class _PinsRequiredError(Exception):
    """The version cannot be updated where it is defined, so the per-service pins must stay."""

    def __init__(self, cause: str, remedy: str = _KEEP_TAGS) -> None:
        super().__init__(cause)
        self.final = FinalEdits(obstacle=cause, remedy=remedy)


@dataclass(frozen=True, slots=True)
class _VersionSource:
    """A planned change to the place where the user defines the version, such as `.env`.

    `variables` maps each variable that the edits change to its new value.
    """

    edits: tuple[FileEdit, ...]
    variables: Mapping[str, str]

    @property
    def name(self) -> str:
        return format_names(sorted(self.variables)) or "the shared image"


async def plan_final_edits(services: Services, sources: Sources, plans: Plans) -> tuple[FinalEdits, Plans]:
    """Plan the edits that replace the per-service image pins at the end of the upgrade.

    Returns these edits and the service plans, extended with any additional pins that the edits require.
    """
    try:
        source = _find_version_source(sources, {service: plan.image for service, plan in plans.items()})
        after = await services.project.preview(apply=source.edits)
        extended = {
            service: _pin_version_references(sources, after, service, plan, source) for service, plan in plans.items()
        }
        affected = sorted(list_changed_services(sources.model, after) - plans.keys())
        containers = await services.docker.list_services()
        managed = {*plans, *(node.service for node in services.docker.project.nodes.values())}
        managed |= {sidecar.service for service in managed for sidecar in list_sidecars(containers, service)}
        others = [
            service
            for service in affected
            if service in managed
            or not (
                _is_one_shot(sources, service, containers) or _is_version_independent(sources, after, service, source)
            )
        ]
        _require_no_affected_services([*others, *_list_unresolved_dependents(sources, source)], source)
    except _PinsRequiredError as error:
        return error.final, plans
    return FinalEdits(source.edits, affected=tuple(affected)), extended


def plan_version_source_edits(sources: Sources, changes: Mapping[str, ImageChange]) -> tuple[FileEdit, ...]:
    """Return the edits that update the version where the user defines it.

    The result is empty if the version is defined outside the project's files.
    """
    try:
        return _find_version_source(sources, changes).edits
    except _PinsRequiredError:
        return ()


def _find_version_source(sources: Sources, changes: Mapping[str, ImageChange]) -> _VersionSource:
    edits: dict[FileEdit, None] = {}
    variables: dict[str, str] = {}
    for service, change in changes.items():
        for value in change.values:
            file = find_defining_file(sources.files, service, *value.path)
            node = file.find("services", service, *value.path)
            text = file.get_source(node) if isinstance(node, ScalarNode) else ""
            if variable_edit := next(_edit_variables(sources, text, value), None):
                name, variables[name], edit = variable_edit
                edits[edit] = None
            elif node is not None and (new := value.substitute(text)):
                edits[FileEdit(File(file.name), file.text, file.replace_source(node, new))] = None
            else:
                raise _PinsRequiredError(f"the version of {service} is not set in the project's own files")
    return _VersionSource(tuple(edits), variables)


def _edit_variables(sources: Sources, source: str, value: VersionedValue) -> Iterator[tuple[str, str, FileEdit]]:
    """Yield the name, new value and edit of each variable in the source that holds the version."""
    assignments = {
        line[1]: (path, line) for path, text in sources.env_files.items() for line in _ASSIGNMENT.finditer(text)
    }
    for name in _VARIABLE.findall(source):
        if name in assignments:
            path, line = assignments[name]
            if new := value.substitute(line[2]):
                text = sources.env_files[path]
                yield name, new, FileEdit(File(path), text, text[: line.start(2)] + new + text[line.end(2) :])


def _pin_version_references(
    sources: Sources, after: Model, service: str, plan: ServicePlan, source: _VersionSource
) -> ServicePlan:
    """Extend a service's plan to also pin the labels and variables that contain the version.

    They then change together with the image, so the container still matches its definition after the final edits.
    """
    before = flatten_definition(sources.model, service)
    final = flatten_definition(after, service)
    pinned = {value.key: value.new for value in plan.image.values}
    keys = list_changed_keys(before | pinned, final)
    if pinned.keys() & keys:
        raise _PinsRequiredError(f"the version of {service} is not set in the project's own files")
    editor = ServiceEditor(sources, service, plan.settings.environment_edits)
    values = []
    for key in keys:
        block, _, name = key.partition(".")
        is_copy = block == "labels" or (block == "environment" and decode_setting(name) is None)
        if not is_copy or not (before.get(key) and final.get(key)):
            cause = f"changing {source.name} would also change {key} of {service}"
            raise _PinsRequiredError(cause, f"leave {source.name} as it is, and {_KEEP_TAGS}")
        try:
            editor.set_entry(block, name, final[key])
        except DriverError as error:
            raise _PinsRequiredError(error.message, f"{error.remedy} before the upgrade, or {_KEEP_TAGS}") from None
        values.append(VersionedValue((block, name), before[key], final[key]))
    image = replace(plan.image, values=(*plan.image.values, *values), pins=(*plan.image.pins, *editor.edits))
    return replace(plan, image=image)


def _is_one_shot(sources: Sources, service: str, containers: Collection[Container]) -> bool:
    """Return whether the service is a one-shot job that has completed.

    Exit code 0 is not sufficient, because a stopped server can have it too.
    """
    definition = sources.services.get(service, {})
    service_containers = [container for container in containers if container.service == service]
    has_completed = bool(service_containers) and all(
        container.status == "exited" and not container.exit_code for container in service_containers
    )
    is_server = definition.get("restart") in {"always", "unless-stopped"} or bool(definition.get("ports"))
    is_awaited = any(
        other.get("depends_on", {}).get(service, {}).get("condition") == "service_completed_successfully"
        for other in sources.services.values()
    )
    has_job = is_awaited or any(definition.get(key) for key in ("command", "entrypoint", "build"))
    return has_completed and has_job and not is_server


def _is_version_independent(sources: Sources, after: Model, service: str, source: _VersionSource) -> bool:
    """Return whether the version change leaves the service's software unaffected.

    This is the case if the version appears only in labels, or in variables passed through by `env_file: .env`. Any
    other use of the version could determine which software the service runs.
    """
    passed_on = {f"environment.{name}" for name in source.variables}
    keys = list_changed_keys(flatten_definition(sources.model, service), flatten_definition(after, service))
    return all(key in passed_on or key.startswith("labels.") for key in keys)


def _list_unresolved_dependents(sources: Sources, source: _VersionSource) -> list[str]:
    """Return the services that use the version and belong to profiles that Compose cannot resolve."""
    users: set[str] = set()
    for file in sources.files:
        for service, definition in (file.resolve("services") or {}).items():
            if source.variables.keys() & _VARIABLE.findall(str(definition)):
                users.add(service)
        for edit in source.edits:
            if edit.file == File(file.name):
                users |= file.list_changed_services(edit.after)
    return sorted(users - sources.services.keys())


def _require_no_affected_services(others: Sequence[str], source: _VersionSource) -> None:
    if not others:
        return
    cause = f"changing {source.name} would also recreate {format_names(others)}"
    if not source.variables:
        raise _PinsRequiredError(cause)
    assignments = " and ".join(f"{name}={value}" for name, value in source.variables.items())
    raise _PinsRequiredError(
        cause,
        f"when you no longer need a rollback and want to upgrade {format_names(others)} too, "
        f"set {assignments} first. Only "
        "then put the variable back into the edited lines, because the old version cannot open the upgraded data",
    )
