"""Planning of the Compose file edits that switch services to a new image.

During the task, each service is pinned to its new image, so that nodes change one at a time. At the end, the version is
updated where the user defines it, and the pins are removed.
"""

import copy
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from shardlift.errors import DriverError
from shardlift.hosts.compose.compose_file import ComposeFile, Path
from shardlift.hosts.compose.file_edit import File, FileEdit
from shardlift.hosts.compose.project import Sources, find_defining_file
from shardlift.messages.formatting import format_names
from shardlift.messages.remedy import advise

IMAGE_OVERRIDE = "x-shardlift-image"
_VENDOR = re.compile(
    r"((docker\.io/)?|.*/library/|library/)(elasticsearch|kibana)"
    r"|(.*/)?(elasticsearch/elasticsearch(-oss|-wolfi)?|kibana/kibana(-oss|-wolfi)?|elastic/(elasticsearch|kibana)"
    r"|opensearchproject/opensearch(-dashboards)?)"
)


@dataclass(frozen=True, slots=True)
class VersionedValue:
    """A service setting that contains the version. `path` is relative to the service."""

    path: Path
    old: str
    new: str

    @property
    def key(self) -> str:
        """The setting's key in a flattened service definition."""
        return ".".join(self.path)

    def substitute(self, source: str) -> str | None:
        """Return `source` with the old value replaced by the new one, or None if there is no match.

        If the value is an image name that does not appear in full, only its tag is replaced.
        """
        tags = (split_image(self.old)[1], split_image(self.new)[1]) if self.path == ("image",) else ("", "")
        for old, new in ((self.old, self.new), tags):
            matches = list(re.finditer(rf"(?<![\w./]){re.escape(old)}(?![\w.:/@-])", source)) if old else []
            if matches and (old == self.old or split_image(self.old)[0] == split_image(self.new)[0]):
                return source[: matches[-1].start()] + new + source[matches[-1].end() :]
        return None


@dataclass(frozen=True, slots=True)
class ImageChange:
    """The changes that switch one service to a new image.

    `values` lists the settings that contain the version, such as the image and build arguments. `pins` lists the file
    edits that set the new values for this service only.
    """

    values: tuple[VersionedValue, ...]
    pins: tuple[FileEdit, ...]
    builds: bool = False

    @property
    def new_image(self) -> str | None:
        """The new image name, or None if a built image keeps its name."""
        return next((value.new for value in self.values if value.path == ("image",)), None)

    def apply_to(self, service: Mapping[str, Any]) -> dict[str, Any]:
        """Return a copy of the resolved service definition with the new values applied."""
        changed = copy.deepcopy(dict(service))
        for value in self.values:
            parent = changed
            for key in value.path[:-1]:
                parent = parent[key]
            parent[value.path[-1]] = value.new
        return changed


@dataclass(frozen=True, slots=True)
class FinalEdits:
    """The edits that replace the per-service image pins at the end of an upgrade.

    If the pins cannot be replaced, `obstacle` contains the reason. `affected` lists the other services that the edits
    change.
    """

    edits: tuple[FileEdit, ...] = ()
    obstacle: str = ""
    remedy: str = ""
    affected: tuple[str, ...] = ()


def split_image(image: str) -> tuple[str, str]:
    """Split an image reference into `(repository, tag)`. The tag includes the digest, if any."""
    path, slash, name = image.partition("@")[0].rpartition("/")
    repository = path + slash + name.partition(":")[0]
    return repository, image.removeprefix(repository).removeprefix(":")


def plan_image_change(sources: Sources, service: str, old_version: str, new_version: str) -> ImageChange:
    """Plan a service's image change. Raises DriverError if the new image is unknown or cannot be set in the file."""
    resolved = sources.services[service]
    version = re.compile(rf"(?<![\d.]){re.escape(old_version)}(?![\d.])")
    image = resolved.get("image", "")
    builds = "build" in resolved
    if builds:
        candidates: dict[Path, str] = {("image",): image}
        candidates |= {("build", "args", name): value for name, value in resolved["build"].get("args", {}).items()}
        versioned = {path: old for path, old in candidates.items() if old and version.search(old)}
        if not versioned.keys() - {("image",)}:
            raise DriverError(
                f"the service {service} is built, and none of its build arguments contains the version {old_version}",
                remedy=f"use `ARG VERSION` in the Dockerfile's FROM line, and set it to {old_version} in `build.args`",
            )
        values = [VersionedValue(path, old, version.sub(new_version, old)) for path, old in versioned.items()]
    else:
        repository, tag = split_image(image)
        tag = tag.partition("@")[0]
        new = f"{repository}:{version.sub(new_version, tag) if version.search(tag) else new_version}"
        if override := find_defining_file(sources.files, service, IMAGE_OVERRIDE).resolve(
            "services", service, IMAGE_OVERRIDE
        ):
            new = str(override).replace("{version}", new_version)
        elif not _VENDOR.fullmatch(repository):
            raise DriverError(
                f"the service {service} uses {repository}, which is not an official image, so its new tag is unknown",
                remedy=advise(
                    "add `{}: IMAGE:TAG` to the service, with the image that has {}", IMAGE_OVERRIDE, new_version
                ),
            )
        values = [VersionedValue(("image",), image, new)]
    return ImageChange(tuple(values), tuple(_pin_value(sources, service, value) for value in values), builds)


def require_isolated_edit(sources: Sources, file: ComposeFile, service: str, text: str) -> None:
    """Raise DriverError if an edit intended for one service would also change other services."""
    others = file.list_changed_services(text) - {service}
    for other_file in sources.files:
        for name, definition in (other_file.resolve("services") or {}).items():
            parent = definition.get("extends") if isinstance(definition, Mapping) else None
            if parent in (service, {"service": service}):
                others.add(name)
    if others:
        raise DriverError(
            f"the definition of {service} in {file.name} is reused by {format_names(sorted(others))}",
            remedy="move the shared settings to a top-level `x-` block, and merge that into each service",
        )


def _pin_value(sources: Sources, service: str, value: VersionedValue) -> FileEdit:
    file = find_defining_file(sources.files, service, *value.path)
    text = file.set_value(("services", service, *value.path), value.new)
    require_isolated_edit(sources, file, service, text)
    return FileEdit(File(file.name), file.text, text)
