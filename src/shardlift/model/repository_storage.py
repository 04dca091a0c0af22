"""Where the files of a file system repository are, as the nodes and their hosts report it."""

import posixpath
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, auto

from shardlift.model.observation import Disk

DEFAULT_DIRECTORY = ""
"""Stands for a repository that is not registered yet, and whose relative location would be below `path.repo`."""


class Volatility(Enum):
    """Why the files in a directory do not outlive its node.

    CONTAINER: they are in the container's own file system.
    PROCESS: they go when the node stops, with a container's tmpfs or a unit's private /tmp.
    MEMORY: they are in the host's memory, and go with a reboot.
    NODE_DATA: they are among the engine's own files in a data path, which Shardlift can empty or replace.
    """

    CONTAINER = auto()
    PROCESS = auto()
    MEMORY = auto()
    NODE_DATA = auto()


@dataclass(frozen=True, slots=True)
class Place:
    """A directory on one node's host. If it does not exist yet, this describes where it would be created.

    `disk`: its file system.
    `is_on_data_disk`: one of the node's data paths is on the same device.
    `remedy`: for a volatile directory, the steps that move it to storage that survives.
    `real_path`: the path without symbolic links.
    """

    path: str
    disk: Disk
    is_on_data_disk: bool = False
    volatility: Volatility | None = None
    remedy: str = ""
    real_path: str = ""


@dataclass(frozen=True, slots=True)
class RepositoryStorage:
    """What is known about the storage of a file system repository.

    `places`: by node name. A node is missing if its host could not be examined.
    `has_snapshots`: False only if the engine has listed none.
    `saved_indices`: the indices that a new snapshot may not have to copy, or None if any of them may be saved already.
    """

    places: Mapping[str, Place] = field(default_factory=dict)
    has_snapshots: bool = True
    saved_indices: frozenset[str] | None = None


@dataclass(frozen=True, slots=True)
class RepositoryRoots:
    """A node's `path.home`, and its `path.repo`, which may be relative to that."""

    home: str
    roots: tuple[str, ...]

    def resolve(self, location: str) -> str | None:
        """Return a repository's directory, or None if that is unknown. A relative one is below the first root."""
        if not (self.roots or posixpath.isabs(location)):
            return None
        path = posixpath.normpath(posixpath.join(self.home, *self.roots[:1], location))
        return path if posixpath.isabs(path) else None


def find_directory(definition: Mapping[str, object]) -> str | None:
    """Return the `location` of a repository that is in a directory, also of a source-only one."""
    settings = definition.get("settings")
    if not isinstance(settings, Mapping) or settings.get("delegate_type", definition.get("type")) != "fs":
        return None
    return str(settings.get("location", ""))
