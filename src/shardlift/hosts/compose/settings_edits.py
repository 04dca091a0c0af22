"""Translation of a node's settings for a new version, in both environment variables and mounted files."""

import json
import posixpath
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

from shardlift.errors import DriverError
from shardlift.hosts.compose.container import Container
from shardlift.hosts.compose.definitions import get_environment
from shardlift.hosts.compose.file_edit import File, FileEdit
from shardlift.hosts.compose.project import ProjectFiles, Sources
from shardlift.hosts.compose.service_editor import ServiceEditor
from shardlift.hosts.configuration.change import ConfigChange, decode_config
from shardlift.hosts.configuration.translation import translate_settings
from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.messages.formatting import format_names
from shardlift.model.discovery import BOOTSTRAP, get_bootstrap_replacement
from shardlift.model.security_default import SECURITY
from shardlift.releases.engine_release import EngineRelease

ENVIRONMENT = "the Compose environment"  # in messages, in place of a file name
_SETTING = re.compile(r"[a-z0-9_-]+\.[\w.-]+")
_ENCODED = "ES_SETTING_"

Variables = Mapping[str, str | None]


@dataclass(frozen=True, slots=True)
class SettingsChange:
    """The planned changes to a node's settings.

    `environment` maps each changed variable to its new value, or to None if it is unset. `files` contains the edits to
    mounted files, keyed by file name relative to the configuration directory.
    """

    environment_edits: tuple[FileEdit, ...] = ()
    environment: Variables = field(default_factory=dict, repr=False)
    files: Mapping[str, FileEdit] = field(default_factory=dict)
    notes: tuple[str, ...] = ()

    @property
    def edits(self) -> tuple[FileEdit, ...]:
        return *self.files.values(), *self.environment_edits

    def merge_file_change(
        self, container: Container, directory: str, name: str, content: bytes, change: ConfigChange
    ) -> SettingsChange:
        """Return a copy that includes a change to a mounted configuration file.

        Files that are not mounted are ignored, because the new image replaces them.
        """
        path = f"{directory}/{name}"
        mount = container.find_mount(path)
        if mount is None or change.content == content:
            return self
        file = File(posixpath.relpath(path, mount.target).removeprefix("."), mount.source)
        edit = FileEdit(file, decode_config(content), decode_config(change.content))
        return replace(self, files={**self.files, name: edit}, notes=self.notes + change.notes)


def decode_setting(variable: str) -> str | None:
    """Return the engine setting that an environment variable sets in the official images, or None.

    Elasticsearch also accepts `ES_SETTING_NODE_NAME`, in which `_` stands for a dot and `__` for an underscore.
    """
    if variable.startswith(_ENCODED):
        return variable.removeprefix(_ENCODED).replace("_", ".").replace("..", "_").lower()
    return variable if _SETTING.fullmatch(variable) else None


def list_settings(environment: Variables) -> dict[str, str]:
    """Return the engine settings defined by these environment variables."""
    return {name: value for variable, value in environment.items() if value and (name := decode_setting(variable))}


def format_as_file(settings: Mapping[str, str]) -> bytes:
    return "".join(f"{key}: {json.dumps(value)}\n" for key, value in settings.items()).encode()


def parse_settings(content: bytes, name: str) -> dict[str, str]:
    return {key: ",".join(setting.scalars) for key, setting in SettingsFile(content, name).settings.items()}


async def translate_node_settings(
    project: ProjectFiles,
    sources: Sources,
    container: Container,
    directory: str,
    content: bytes,
    *,
    source: EngineRelease,
    target: EngineRelease,
) -> SettingsChange:
    """Translate a node's environment variables and settings file for the target release."""
    name = f"{source.engine}.yml"
    environment = get_environment(sources.model, container.service)
    before = list_settings(environment)
    if SECURITY in before or SECURITY in parse_settings(content, name):  # the translation requires it in each file
        target = replace(target, secured=False)
    translated = translate_settings(format_as_file(before), source, target, ENVIRONMENT)
    after = {key: value or "[]" for key, value in parse_settings(translated.content, name).items()}  # a list of roles
    change = await plan_environment(project, sources, container.service, after, target)
    emptied = (variable for variable in change.environment if environment.get(variable) == "")
    notes = (f"{ENVIRONMENT}: unset {variable} ({target} rejects an empty value)" for variable in emptied)
    change = replace(change, notes=(*translated.notes, *notes))
    return change.merge_file_change(container, directory, name, content, translate_settings(content, source, target))


async def remove_bootstrap_variables(
    project: ProjectFiles, sources: Sources, service: str, release: EngineRelease, in_file: Collection[str] = ()
) -> SettingsChange:
    """Plan the removal of the cluster bootstrap settings from a service's environment.

    With these settings, a node that starts without data could form a new cluster. `in_file` are the names in the node's
    settings file.
    """
    settings = list_settings(get_environment(sources.model, service))
    after = {key: value for key, value in settings.items() if key not in BOOTSTRAP}
    after |= get_bootstrap_replacement({*settings, *({*in_file} - BOOTSTRAP)})
    return await plan_environment(project, sources, service, after, release)


async def plan_environment(
    project: ProjectFiles, sources: Sources, service: str, after: Mapping[str, str], release: EngineRelease
) -> SettingsChange:
    """Plan the environment edits that give the service exactly the settings in `after`.

    An unwanted variable is removed by the first of these methods that works:

    - Delete its line. This fails if the service also inherits a value.
    - Unset it. This fails if Compose fills in a value from `.env` or, in Compose 2.26, from an `env_file`.
    - Set it to an empty string, which the entrypoints ignore. This is skipped for Elasticsearch 8 and later, which
      refuse to start with an empty value.

    Raises DriverError if no edit gives the required result.
    """
    accepts_empty = release.is_opensearch or release.version.major < 8  # noqa: PLR2004
    environment = get_environment(sources.model, service)
    unwanted = _list_obsolete_variables(environment, after)
    overrides: dict[str, str | None] = {}
    if not accepts_empty:
        empty = (name for name, value in environment.items() if not value and name not in after)
        overrides = dict.fromkeys(filter(decode_setting, empty))
        unwanted += overrides
    fallbacks: list[str | None] = [None, ""] if accepts_empty else [None]
    while True:
        try:
            change = change_environment(sources, service, after, overrides)
        except DriverError as error:
            locations = _describe_locations(unwanted, await project.locate_variables(sources, service))
            raise DriverError(f"{locations} must be changed, but {error.message}", remedy=error.remedy) from None
        resolved = get_environment(await project.preview(apply=change.edits), service) if change.edits else environment
        unwanted = [name for name in unwanted if resolved.get(name) or (name in resolved and not accepts_empty)]
        if not unwanted:
            return change
        if not fallbacks:
            locations = _describe_locations(unwanted, await project.locate_env_file_variables(sources, service))
            raise DriverError(
                f"{locations} cannot be unset for {service} alone",
                remedy="remove it from .env and each `env_file`, and set it in the `environment` of each service that "
                "needs it",
            )
        overrides |= dict.fromkeys(unwanted, fallbacks.pop(0))


def _describe_locations(variables: Collection[str], locations: Mapping[str, str]) -> str:
    return format_names([f"{name} in {locations[name]}" if name in locations else name for name in variables])


def change_environment(
    sources: Sources, service: str, after: Mapping[str, str], overrides: Variables | None = None
) -> SettingsChange:
    """Return the edits that add, rename and remove environment settings to match `after`.

    A variable in `overrides` is set to the value given there instead of being removed.
    """
    environment = get_environment(sources.model, service)
    editor = ServiceEditor(sources, service)
    before, overrides = list_settings(environment), overrides or {}
    added = {name: value for name, value in after.items() if name not in before}
    removed = [name for name in _list_obsolete_variables(environment, after) if name not in overrides]
    changed: Variables = {**dict.fromkeys((*removed, *overrides)), **added}
    for name, value in added.items():
        old_name = next((candidate for candidate in removed if environment[candidate] == value), None)
        if old_name is None or name in environment:
            editor.set_entry("environment", name, value)
        else:
            editor.rename_variable(old_name, name, value)
            removed.remove(old_name)
    for name, override in overrides.items():
        editor.set_entry("environment", name, override)
    for name in removed:
        editor.remove_variable(name)
    return SettingsChange(tuple(editor.edits), changed)


def _list_obsolete_variables(environment: Variables, settings: Mapping[str, str]) -> list[str]:
    return [name for name, value in environment.items() if value and decode_setting(name) not in {None, *settings}]
