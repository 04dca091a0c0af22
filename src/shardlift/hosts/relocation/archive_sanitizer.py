"""Sanitization of the tar archives that carry a node's files to another host.

Root extracts these archives with ownership preserved, but some are created by the engine's user and cannot be trusted.
Shardlift therefore rewrites every archive before it is extracted.
"""

import io
import stat
import tarfile
from collections.abc import Mapping
from pathlib import Path, PurePosixPath

from shardlift.errors import DriverError
from shardlift.messages.quoting import quote_name


def sanitize_archive(source: Path, target: Path, replaced: Mapping[str, bytes]) -> None:
    """Rewrite a tar archive so that root can extract it safely. Raises DriverError if it is corrupt or unsafe.

    Files, directories and symlinks keep their owner names and modes, but files lose their setuid and setgid bits. No
    entry may be outside the archive's root or under a symlink. `replaced`: replacement contents, by file name.
    """
    kinds: dict[PurePosixPath, bytes] = {}
    try:
        with tarfile.open(source, "r:") as old, tarfile.open(target, "w", format=tarfile.GNU_FORMAT) as new:
            for member in old:
                if not (member.isreg() or member.isdir() or member.issym()):
                    continue  # a socket or a pipe of the running engine
                path = PurePosixPath(member.name)
                _require_safe_path(path, kinds)
                content = replaced.get(str(path))
                entry = _sanitize_member(member, content)
                kinds[path] = entry.type
                data = old.extractfile(member) if member.isreg() else None
                new.addfile(entry, data if content is None else io.BytesIO(content))
    except tarfile.TarError as error:
        raise DriverError(f"the node's files were corrupted in transit: {error}", remedy="retry") from None


def _require_safe_path(path: PurePosixPath, kinds: Mapping[PurePosixPath, bytes]) -> None:
    behind = any(kinds.get(parent, tarfile.DIRTYPE) != tarfile.DIRTYPE for parent in path.parents)
    if path.is_absolute() or ".." in path.parts or path in kinds or behind:
        raise DriverError(
            f"the node's files contain the invalid path {quote_name(str(path))}",
            remedy="check the old host for tampering with the programs or processes of the engine's user",
        )


def _sanitize_member(member: tarfile.TarInfo, content: bytes | None) -> tarfile.TarInfo:
    """Copy a tar header without its numeric UID and GID, which could belong to someone else on the new host."""
    entry = tarfile.TarInfo(member.name)
    entry.mtime, entry.uname, entry.gname = member.mtime, member.uname, member.gname
    entry.mode = member.mode & (0o777 | (stat.S_ISGID | stat.S_ISVTX if member.isdir() else 0))
    if content is not None:  # also replaces a symlink, whose target has the old host's settings
        entry.size, entry.mode = len(content), 0o644 if member.issym() else entry.mode
    elif member.isreg():
        entry.size = member.size
    else:
        entry.type, entry.linkname = member.type, member.linkname
    return entry
