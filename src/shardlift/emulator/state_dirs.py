"""Temporary state directories for emulators."""

import fcntl
import os
import shutil
import stat
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

_DIR_PREFIX = "shardlift-emulated-"
_LOCK_GRACE_S = 60  # far longer than a process needs to lock its new directory
_SHM_DIR = Path("/dev/shm")  # noqa: S108  (in-memory file system; our subdirectory has a random name)


@contextmanager
def create_temp_state_dir(base: Path | None = None) -> Iterator[Path]:
    """Create a temporary directory, in memory if possible, and remove it on exit.

    The directory is locked while in use. Stale directories that killed processes left in the same location are removed
    first.
    """
    if base is None:
        base = _SHM_DIR if os.access(_SHM_DIR, os.W_OK) else Path(tempfile.gettempdir())
    _remove_stale_dirs(base)
    state_dir = Path(tempfile.mkdtemp(prefix=_DIR_PREFIX, dir=base))
    lock = os.open(state_dir, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_SH)
        yield state_dir
    finally:
        shutil.rmtree(state_dir, ignore_errors=True)
        os.close(lock)


def _remove_stale_dirs(base: Path) -> None:
    """Remove the current user's emulator directories that no process is using."""
    mode = base.stat().st_mode
    if mode & stat.S_IWOTH and not mode & stat.S_ISVTX:
        return  # another user could swap a directory between the check and the removal
    for path in base.glob(f"{_DIR_PREFIX}*"):
        with suppress(OSError):  # already removed, owned by another user, or still locked
            info = path.lstat()
            if info.st_uid != os.geteuid() or time.time() - info.st_mtime < _LOCK_GRACE_S:
                continue
            lock = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(path, ignore_errors=True)
            finally:
                os.close(lock)
