"""Temporary homes of emulators."""

from __future__ import annotations

import fcntl
import os
import shutil
import stat
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

_TEMPORARY = "shardlift-emulated-"  # not `emulate-`: older versions lock no folder, and their emulators may still run
_LOCKED_WITHIN_S = 60  # a process locks its new folder long before that
_MEMORY = Path("/dev/shm")  # noqa: S108  (a file system in memory; our folder in it has a random name)


@contextmanager
def temporary_home(base: Path | None = None) -> Iterator[Path]:
    """Create a temporary folder, in memory if possible, and remove it at the end.

    Its process locks it. Folders that killed processes have left in the same place are removed first.
    """
    if base is None:
        base = _MEMORY if os.access(_MEMORY, os.W_OK) else Path(tempfile.gettempdir())
    _remove_left(base)
    home = Path(tempfile.mkdtemp(prefix=_TEMPORARY, dir=base))
    lock = os.open(home, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_SH)
        yield home
    finally:
        shutil.rmtree(home, ignore_errors=True)
        os.close(lock)


def _remove_left(base: Path) -> None:
    """Remove our own folders that no process uses."""
    mode = base.stat().st_mode
    if mode & stat.S_IWOTH and not mode & stat.S_ISVTX:
        return  # here, another user could replace a folder after we have looked at it
    for path in base.glob(f"{_TEMPORARY}*"):
        with suppress(OSError):  # it has gone, or belongs to another user, or its process holds the lock
            found = path.lstat()
            if found.st_uid != os.geteuid() or time.time() - found.st_mtime < _LOCKED_WITHIN_S:
                continue
            lock = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(path, ignore_errors=True)
            finally:
                os.close(lock)
