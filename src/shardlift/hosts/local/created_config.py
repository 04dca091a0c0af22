"""Gives the new default configuration to a node that Shardlift has created, as a package manager would."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path, PurePosixPath

from shardlift.hosts.configuration.jvm_options import with_defaults
from shardlift.hosts.protocol import Backup

MARKER = ".shardlift.json"
"""Says for which image the folder is, and which task has made it so. It changes last."""


def marked(content: bytes | None) -> Mapping[str, object]:
    """Return what a marker says. The engine's user can put anything there."""
    try:
        return dict(json.loads(content or b""))
    except (ValueError, TypeError, RecursionError):
        return {}


def files_in(folder: Path) -> dict[str, bytes]:
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


async def new_defaults(
    read: Callable[[str], Awaitable[bytes | None]],
    saved: Backup,
    old: Mapping[str, bytes],
    new: Mapping[str, bytes],
    java: int,
) -> tuple[dict[str, bytes | None], list[str], set[str]]:
    """Return the files that change (None: delete it), notes for the operator, and the names of the operator's files.

    A link, such as one to /etc/ssl, counts as the operator's. It stays, with all that is behind it.
    """
    files: dict[str, bytes | None] = {}
    notes, kept = list[str](), {*saved.files} - {MARKER}
    for name in sorted({*old, *new}):
        if {name, *map(str, PurePosixPath(name).parents)} & {*saved.links}:
            continue
        own, wanted = await read(name), new.get(name)
        if own is None or own in (old.get(name), wanted):
            kept.discard(name)
        else:
            change = with_defaults(name, own, wanted, java, old.get(name))
            wanted = change.content
            notes += change.notes
        if wanted != own:
            files[name] = wanted
    return files, notes, kept
