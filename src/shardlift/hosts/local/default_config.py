"""Updates of the default configuration files on nodes that Shardlift created.

Like a package manager, this module replaces unmodified files and preserves the operator's changes.
"""

import json
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path, PurePosixPath

from shardlift.hosts.configuration.jvm_options import merge_defaults
from shardlift.hosts.protocol import Backup

MARKER = ".shardlift.json"
"""The file that records which image the configuration is for and which task updated it. Written last."""


def parse_marker(content: bytes | None) -> Mapping[str, object]:
    """Parse a marker file, or return an empty mapping if it is invalid. The engine's user controls its content."""
    try:
        return dict(json.loads(content or b""))
    except ValueError, TypeError, RecursionError:
        return {}


def read_file_tree(directory: Path) -> dict[str, bytes]:
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


async def plan_default_updates(
    read: Callable[[str], Awaitable[bytes | None]],
    saved: Backup,
    old: Mapping[str, bytes],
    new: Mapping[str, bytes],
    java: int,
) -> tuple[dict[str, bytes | None], list[str], set[str]]:
    """Plan the update of a node's configuration files from the old defaults to the new ones.

    Returns the new content of each changed file (None to delete it), notes for the operator, and the names of the files
    that the operator added or modified.

    Symlinks, such as one to /etc/ssl, are assumed to belong to the operator. They and any files under them are never
    changed.
    """
    files: dict[str, bytes | None] = {}
    notes = list[str]()
    preserved_files = {*saved.files} - {MARKER}
    for name in sorted({*old, *new}):
        if {name, *map(str, PurePosixPath(name).parents)} & {*saved.links}:
            continue
        current = await read(name)
        wanted = new.get(name)
        if current is None or current in (old.get(name), wanted):
            preserved_files.discard(name)
        else:
            change = merge_defaults(name, current, wanted, java, old.get(name))
            wanted = change.content
            notes += change.notes
        if wanted != current:
            files[name] = wanted
    return files, notes, preserved_files
