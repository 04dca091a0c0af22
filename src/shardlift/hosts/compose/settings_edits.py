"""Translates a node's settings for a new version, wherever the project has them: variables or mounted files."""

from __future__ import annotations

import json
import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from shardlift.hosts.compose.container import Container
from shardlift.hosts.compose.file_edit import File, FileEdit
from shardlift.hosts.compose.image_edits import require_unshared
from shardlift.hosts.compose.project import Sources, find_file
from shardlift.hosts.configuration.change import Change, decoded
from shardlift.hosts.configuration.translate import BOOTSTRAP, Release, translate_settings
from shardlift.hosts.configuration.yaml_settings import SettingsFile

_SETTING = re.compile(r"[a-z0-9_]+\.[\w.-]+")
_SECURITY = "xpack.security.enabled"

Variables = Mapping[str, str | None]


@dataclass(frozen=True, slots=True)
class SettingsChange:
    """`environment`, `previous`: the changed variables after and before it, with None for an unset one.

    `files`: the edits of mounted files, by their name in the configuration directory.
    """

    environment_edits: tuple[FileEdit, ...] = ()
    environment: Variables = field(default_factory=dict, repr=False)
    previous: Variables = field(default_factory=dict, repr=False)
    files: Mapping[str, FileEdit] = field(default_factory=dict)
    notes: tuple[str, ...] = ()

    @property
    def edits(self) -> tuple[FileEdit, ...]:
        return *self.files.values(), *self.environment_edits

    def with_file(self, container: Container, directory: str, name: str, own: bytes, change: Change) -> SettingsChange:
        """Add the change of a configuration file. A file of the image needs none, because the new image replaces it."""
        path = f"{directory}/{name}"
        mount = container.find_mount(path)
        if mount is None or change.content == own:
            return self
        file = File(posixpath.relpath(path, mount.target).removeprefix("."), mount.source)
        edit = FileEdit(file, decoded(own), decoded(change.content))
        return replace(self, files={**self.files, name: edit}, notes=self.notes + change.notes)


def list_settings(environment: Variables) -> dict[str, str]:
    """Return the variables that the vendors' entrypoints pass to the engine as settings."""
    return {name: value for name, value in environment.items() if value and _SETTING.fullmatch(name)}


def parse_settings(content: bytes, name: str) -> dict[str, str]:
    return {key: ",".join(one.words) for key, one in SettingsFile(content, name).settings.items()}


def translate_node_settings(
    sources: Sources, container: Container, directory: str, own: bytes, *, source: Release, target: Release
) -> SettingsChange:
    """Return the changes of a node's variables, and of its settings file, whose content is `own`."""
    name, before = f"{source.engine}.yml", list_settings(sources.services[container.service].get("environment", {}))
    if _SECURITY in before or _SECURITY in parse_settings(own, name):  # the translation requires it in each file
        target = replace(target, secured=False)
    as_file = "".join(f"{key}: {json.dumps(value)}\n" for key, value in before.items()).encode()
    translated = translate_settings(as_file, source, target)
    change = change_environment(sources, container.service, parse_settings(translated.content, name))
    change = replace(change, notes=translated.notes)
    return change.with_file(container, directory, name, own, translate_settings(own, source, target))


def remove_bootstrap_variables(sources: Sources, service: str) -> SettingsChange:
    """Return the change that keeps an emptied node from bootstrapping a new cluster."""
    settings = list_settings(sources.services[service].get("environment", {}))
    return change_environment(sources, service, {key: one for key, one in settings.items() if key not in BOOTSTRAP})


def change_environment(sources: Sources, service: str, after: Mapping[str, str]) -> SettingsChange:
    """Return the edits that give the service exactly these settings."""
    before = list_settings(sources.services[service].get("environment", {}))
    added = {name: value for name, value in after.items() if name not in before}
    changed = {name: after.get(name) for name in (*before, *added) if before.get(name) != after.get(name)}
    path, edits = ("services", service, "environment"), []
    for name in [name for name in changed if name not in added]:
        file = find_file(sources.files, service, "environment", name)
        new_name = next((one for one, value in added.items() if value == before[name]), None)
        text = file.rename((*path, name), new_name) if new_name else None
        if new_name and text:  # the value may come from a variable, which must stay one
            del added[new_name]
        edits.append((file, text or file.remove((*path, name))))
    for name, value in added.items():
        file = find_file(sources.files, service, "environment")
        edits.append((file, file.set_value((*path, name), value)))
    for file, text in edits:
        require_unshared(sources, file, service, text)
    return SettingsChange(
        tuple(FileEdit(File(file.name), file.text, text) for file, text in edits),
        changed,
        {name: before.get(name) for name in changed},
    )
