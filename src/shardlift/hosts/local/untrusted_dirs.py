"""Recursive chown and delete, as root, for directories that an engine's user can write to.

That user can replace any entry at any time with a symlink, a FIFO or a hard link to another user's file. Entries are
therefore never opened by path. Each is opened relative to its directory's descriptor, without following symlinks or
blocking, and its type, owner and mode are checked on the open descriptor.

The directory's own ancestors must be writable only by root. Symlinks among them are followed, because only root can
have created them, for example to use a larger disk.
"""

import contextlib
import os
import shutil
import stat
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from shardlift.errors import DriverError

_DEPTH_MAX = 64
_COPY = ".shardlift-copy"


@dataclass(frozen=True, slots=True)
class OpenEntry:
    """An open file or directory and its parent's descriptor. Both are valid only until the iteration continues."""

    name: str
    parent: int
    status: os.stat_result
    descriptor: int

    @property
    def is_file(self) -> bool:
        return stat.S_ISREG(self.status.st_mode)


@contextlib.contextmanager
def _open_descriptor(name: Path | str, flags: int, parent: int | None = None) -> Iterator[int]:
    descriptor = os.open(name, os.O_RDONLY | flags, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def walk_tree(parent: int, prefix: str = "", depth: int = 0) -> Iterator[OpenEntry]:
    """Yield every file and directory under an open directory, bottom-up.

    Symlinks, special files and entries that disappear are skipped. Raises DriverError if directories are nested more
    deeply than any engine nests them.
    """
    if depth > _DEPTH_MAX:
        raise DriverError(
            f"directories are nested more than {_DEPTH_MAX} deep at {prefix[:80]!r}...",
            remedy="the engine does not create such directories; remove them, then try again",
        )
    with os.scandir(parent) as entries:
        for name in (entry.name for entry in entries):
            with contextlib.suppress(FileNotFoundError):
                entry_status = os.stat(name, dir_fd=parent, follow_symlinks=False)
                if stat.S_ISREG(entry_status.st_mode) or stat.S_ISDIR(entry_status.st_mode):
                    with _open_descriptor(name, os.O_NOFOLLOW | os.O_NONBLOCK, parent) as descriptor:
                        status = os.fstat(descriptor)
                        if stat.S_ISDIR(status.st_mode):
                            yield from walk_tree(descriptor, f"{prefix}{name}/", depth + 1)
                        yield OpenEntry(name, parent, status, descriptor)


def remove_tree(path: Path, *, ignore_errors: bool = False) -> None:
    """Delete a directory tree. `rmtree` uses file descriptors, so it never follows a symlink out of the tree."""
    if mount := _find_mount(path):
        raise DriverError(
            f"Shardlift cannot delete {path}: a file system is mounted at {mount}", remedy="unmount it, then try again"
        )
    shutil.rmtree(path, ignore_errors=ignore_errors)


def _find_mount(path: Path) -> str | None:
    """Return a mount point at or below the path, or None.

    This reads /proc/self/mountinfo, so it always returns None on systems other than Linux.
    """
    table = Path("/proc/self/mountinfo")
    top = path.parent.resolve() / path.name
    for line in table.read_bytes().splitlines() if table.exists() else ():
        mount = os.fsdecode(line.split(b" ")[4].decode("unicode_escape").encode("latin-1"))
        if Path(mount).is_relative_to(top):
            return mount
    return None


def chown_tree(path: Path, uid: int, gid: int) -> None:
    """Recursively change the owner and group of a directory.

    Only entries that have the directory's former owner or group are changed. The directory itself is changed last, so
    an interrupted call can be repeated.

    A file that also has a hard link outside the tree keeps its owner, because other users may need it there. If such a
    file belongs to the former owner, its link inside the tree is replaced with a copy that the new user owns.
    """
    with _open_descriptor(path, os.O_DIRECTORY) as top:
        former = os.fstat(top)
        if former.st_uid == uid:
            return
        names = Counter(
            _get_inode_key(entry.status) for entry in walk_tree(top) if entry.is_file and entry.status.st_nlink > 1
        )
        for entry in walk_tree(top):
            if entry.is_file and entry.status.st_nlink > max(1, names[_get_inode_key(entry.status)]):
                if entry.status.st_uid == former.st_uid != 0:
                    _replace_with_copy(entry, uid, gid)
                continue
            new_uid = uid if entry.status.st_uid == former.st_uid else -1
            new_gid = gid if entry.status.st_gid == former.st_gid else -1
            os.fchown(entry.descriptor, new_uid, new_gid)
        os.fchown(top, uid, gid)


def _get_inode_key(status: os.stat_result) -> tuple[int, int]:
    return status.st_dev, status.st_ino


def _replace_with_copy(entry: OpenEntry, uid: int, gid: int) -> None:
    """Replace a file with a copy owned by the given user."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(_COPY, dir_fd=entry.parent)
    fresh = os.open(_COPY, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600, dir_fd=entry.parent)
    with open(fresh, "wb") as sink, open(entry.descriptor, "rb", closefd=False) as source:  # noqa: PTH123  # no paths
        shutil.copyfileobj(source, sink)
        sink.flush()
        os.fsync(fresh)
        os.fchmod(fresh, stat.S_IMODE(entry.status.st_mode) & 0o777)
        os.fchown(fresh, uid, gid)
    os.replace(_COPY, entry.name, src_dir_fd=entry.parent, dst_dir_fd=entry.parent)
