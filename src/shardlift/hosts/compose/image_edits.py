"""Plans the lines that give services a new image.

During the task, each service is pinned to its new image, so that nodes change one at a time. At the end, the version
is written where the user keeps it, and the pins are removed.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from ruamel.yaml.nodes import ScalarNode

from shardlift.errors import DriverError
from shardlift.hosts.compose.compose_file import ComposeFile, Path
from shardlift.hosts.compose.file_edit import File, FileEdit
from shardlift.hosts.compose.project import Model, Project, Sources, find_file
from shardlift.text.readable import some
from shardlift.text.remedy import advise

IMAGE_OVERRIDE = "x-shardlift-image"
_VENDOR = re.compile(
    r"((docker\.io/)?|.*/library/|library/)(elasticsearch|kibana)"
    r"|(.*/)?(elasticsearch/elasticsearch(-oss|-wolfi)?|kibana/kibana(-oss|-wolfi)?|elastic/(elasticsearch|kibana)"
    r"|opensearchproject/opensearch(-dashboards)?)"
)
_VARIABLE = re.compile(r"\$\{?([A-Za-z_]\w{0,200})")


@dataclass(frozen=True, slots=True)
class Value:
    """A value of a service that contains the version. `path` is relative to the service."""

    path: Path
    old: str
    new: str

    def substitute(self, source: str) -> str | None:
        """Return the text with the new value, or only the new tag. None if it contains neither of the old ones."""
        tags = (split_image(self.old)[1], split_image(self.new)[1]) if self.path == ("image",) else ("", "")
        for old, new in ((self.old, self.new), tags):
            found = list(re.finditer(rf"(?<![\w./]){re.escape(old)}(?![\w.:/@-])", source)) if old else []
            if found and (old == self.old or split_image(self.old)[0] == split_image(self.new)[0]):
                return source[: found[-1].start()] + new + source[found[-1].end() :]
        return None


@dataclass(frozen=True, slots=True)
class ImageChange:
    """`values`: the image, or build arguments. `pins`: the edits that set them for this service alone."""

    values: tuple[Value, ...]
    pins: tuple[FileEdit, ...]
    builds: bool = False

    @property
    def new_image(self) -> str | None:
        """None if a built image keeps its name."""
        return next((value.new for value in self.values if value.path == ("image",)), None)

    def apply_to(self, service: Mapping[str, Any]) -> dict[str, Any]:
        """Return the resolved service with the new values."""
        changed = copy.deepcopy(dict(service))
        for value in self.values:
            parent = changed
            for key in value.path[:-1]:
                parent = parent[key]
            parent[value.path[-1]] = value.new
        return changed


@dataclass(frozen=True, slots=True)
class FinalEdits:
    """What replaces the pins. `obstacle`: why they stay instead."""

    edits: tuple[FileEdit, ...] = ()
    obstacle: str = ""


def split_image(image: str) -> tuple[str, str]:
    """Return the repository, and the tag with its digest."""
    path, slash, name = image.partition("@")[0].rpartition("/")
    repository = path + slash + name.partition(":")[0]
    return repository, image.removeprefix(repository).removeprefix(":")


def plan_image_change(sources: Sources, service: str, old_version: str, new_version: str) -> ImageChange:
    """Return how the service gets the new version. Raises DriverError if Shardlift cannot know or cannot edit that."""
    resolved, version = sources.services[service], re.compile(rf"(?<![\d.]){re.escape(old_version)}(?![\d.])")
    image, builds = resolved.get("image", ""), "build" in resolved
    if builds:
        candidates: dict[Path, str] = {("image",): image}
        candidates |= {("build", "args", name): value for name, value in resolved["build"].get("args", {}).items()}
        found = {path: old for path, old in candidates.items() if old and version.search(old)}
        if not found.keys() - {("image",)}:
            raise DriverError(
                f"the service {service} is built, and none of its build arguments contains the version {old_version}",
                remedy=f"use `ARG VERSION` in the Dockerfile's FROM line, and set it to {old_version} in `build.args`",
            )
        values = [Value(path, old, version.sub(new_version, old)) for path, old in found.items()]
    else:
        repository, tag = split_image(image)
        tag = tag.partition("@")[0]
        new = f"{repository}:{version.sub(new_version, tag) if version.search(tag) else new_version}"
        if override := find_file(sources.files, service, IMAGE_OVERRIDE).resolve("services", service, IMAGE_OVERRIDE):
            new = str(override).replace("{version}", new_version)
        elif not _VENDOR.fullmatch(repository):
            raise DriverError(
                f"the service {service} uses {repository}, which is not an official image, so its new tag is unknown",
                remedy=advise(
                    "add `{}: IMAGE:TAG` to the service, with the image that has {}", IMAGE_OVERRIDE, new_version
                ),
            )
        values = [Value(("image",), image, new)]
    return ImageChange(tuple(values), tuple(_pin(sources, service, value) for value in values), builds)


def require_unshared(sources: Sources, file: ComposeFile, service: str, text: str) -> None:
    """Raise DriverError if this new text of the file, which is meant for one service, would change others too."""
    others = file.list_changed_services(text) - {service}
    for one in sources.files:
        for name, definition in (one.resolve("services") or {}).items():
            parent = definition.get("extends") if isinstance(definition, Mapping) else None
            if parent in (service, {"service": service}):
                others.add(name)
    if others:
        raise DriverError(
            f"the definition of {service} in {file.name} is reused by {some(sorted(others))}",
            remedy="move the shared settings to a top-level `x-` block, and merge that into each service",
        )


def _pin(sources: Sources, service: str, value: Value) -> FileEdit:
    file = find_file(sources.files, service, *value.path)
    text = file.set_value(("services", service, *value.path), value.new)
    require_unshared(sources, file, service, text)
    return FileEdit(File(file.name), file.text, text)


async def plan_final_edits(project: Project, sources: Sources, changes: Mapping[str, ImageChange]) -> FinalEdits:
    """Return the edits that set the version at its source, unless they would change anything else."""
    edits: dict[FileEdit, None] = {}
    variables: dict[str, str] = {}
    affected: set[str] = set()
    for service, change in changes.items():
        for value in change.values:
            file = find_file(sources.files, service, *value.path)
            node = file.find("services", service, *value.path)
            source = file.get_source(node) if isinstance(node, ScalarNode) else ""
            if found := next(_edit_variables(sources, source, value), None):
                name, variables[name], edit = found
                edits[edit] = None
            elif node is not None and (new := value.substitute(source)):
                edits[FileEdit(File(file.name), file.text, file.replace_source(node, new))] = None
                affected |= file.list_changed_services(file.replace_source(node, new)) - changes.keys()
            else:
                return FinalEdits(obstacle=f"the version of {service} is not set in the project's own files")
    if variables:
        affected |= _list_side_effects(sources, await project.resolve(variables), changes, variables)
    if affected:
        what = some(sorted(variables)) or "the shared image"
        return FinalEdits(obstacle=f"changing {what} would also recreate {some(sorted(affected))}")
    return FinalEdits(tuple(edits))


def _edit_variables(sources: Sources, source: str, value: Value) -> Iterator[tuple[str, str, FileEdit]]:
    """Yield the name, new value and edit of each variable in the source that holds the version."""
    for name in _VARIABLE.findall(source):
        pattern = re.compile(rf"""(?m)^\ufeff?[ \t]*(?:export[ \t]+)?{name}[ \t]*[=:][ \t]*["']?([^\s"'$#]+)""")
        lines = [(path, text, line) for path, text in sources.env_files.items() for line in pattern.finditer(text)]
        for path, text, line in lines[-1:]:
            if new := value.substitute(line[1]):
                yield name, new, FileEdit(File(path), text, text[: line.start(1)] + new + text[line.end(1) :])


def _list_side_effects(
    sources: Sources, after: Model, changes: Mapping[str, ImageChange], variables: Mapping[str, str]
) -> set[str]:
    """Return the services that the new variables change, other than in the planned way."""
    found = set()
    for name, before in sources.services.items():
        planned = changes[name].apply_to(before) if name in changes else before
        # With `env_file: .env`, the variable is also in the environment, which an override does not show.
        if after["services"].get(name) not in (planned, before) or variables.keys() & before.get("environment", {}):
            found.add(name)
    return found
