"""Package-manager-style updates of the default configuration on nodes that Shardlift created."""

from __future__ import annotations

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
    except (ValueError, TypeError, RecursionError):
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
    """Return the changed files (None means delete), notes for the operator, and the names of the operator's files.

    A symlink, such as one to /etc/ssl, counts as the operator's. Neither it nor anything under it is changed.
    """
    files: dict[str, bytes | None] = {}
    notes = list[str]()
    kept = {*saved.files} - {MARKER}
    for name in sorted({*old, *new}):
        if {name, *map(str, PurePosixPath(name).parents)} & {*saved.links}:
            continue
        current = await read(name)
        wanted = new.get(name)
        if current is None or current in (old.get(name), wanted):
            kept.discard(name)
        else:
            change = merge_defaults(name, current, wanted, java, old.get(name))
            wanted = change.content
            notes += change.notes
        if wanted != current:
            files[name] = wanted
    return files, notes, kept
