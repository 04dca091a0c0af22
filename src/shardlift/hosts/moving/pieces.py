"""Cleans the tar archives in which the files of a node go to another host.

The engine's user makes some of them, and root unpacks them with their owners. So Shardlift rewrites each archive.
"""

from __future__ import annotations

import io
import stat
import tarfile
from collections.abc import Mapping
from pathlib import Path, PurePosixPath

from shardlift.errors import DriverError
from shardlift.text.printed import named


def clean(source: Path, target: Path, replaced: Mapping[str, bytes]) -> None:
    """Write the archive again, with only what root can unpack without harm. Raises DriverError.

    Files, folders and links stay, with the names of their owners and their modes. No program gains rights by a bit,
    and nothing lies outside the archive's folder or behind a link. `replaced`: other contents of files, by name.
    """
    kinds: dict[PurePosixPath, bytes] = {}
    try:
        with tarfile.open(source, "r:") as old, tarfile.open(target, "w", format=tarfile.GNU_FORMAT) as new:
            for member in old:
                if not (member.isreg() or member.isdir() or member.issym()):
                    continue  # a socket or a pipe of the running engine
                path = PurePosixPath(member.name)
                _require_inside(path, kinds)
                content = replaced.get(str(path))
                made = _entry(member, content)
                kinds[path] = made.type
                data = old.extractfile(member) if member.isreg() else None
                new.addfile(made, data if content is None else io.BytesIO(content))
    except tarfile.TarError as error:
        raise DriverError(f"the node's files were corrupted in transit: {error}", remedy="retry") from None


def _require_inside(path: PurePosixPath, kinds: Mapping[PurePosixPath, bytes]) -> None:
    behind = any(kinds.get(folder, tarfile.DIRTYPE) != tarfile.DIRTYPE for folder in path.parents)
    if path.is_absolute() or ".." in path.parts or path in kinds or behind:
        raise DriverError(
            f"the node's files contain the invalid path {named(str(path))}",
            remedy="check the old host for tampering with the programs or processes of the engine's user",
        )


def _entry(member: tarfile.TarInfo, content: bytes | None) -> tarfile.TarInfo:
    """Return the entry without ids: on a host that lacks an owner's name, they would mean somebody else."""
    made = tarfile.TarInfo(member.name)
    made.mtime, made.uname, made.gname = member.mtime, member.uname, member.gname
    made.mode = member.mode & (0o777 | (stat.S_ISGID | stat.S_ISVTX if member.isdir() else 0))
    if content is not None:  # also in the place of a link, whose target has the settings of the old host
        made.size, made.mode = len(content), 0o644 if member.issym() else made.mode
    elif member.isreg():
        made.size = member.size
    else:
        made.type, made.linkname = member.type, member.linkname
    return made
