"""The state directory (SHARDLIFT_HOME): permissions, file locks and path validation.

Only Shardlift's own user can open its files. When Shardlift runs as root, engines run as other users, who must traverse
the state directory to reach their node directory, engine and JVM. In that case the directories on those paths have mode
0711, so that other users can traverse but not list them. See docs/dev/decisions/files.md.
"""

import errno
import json
import os
import pwd
import re
import stat
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from fnmatch import fnmatch
from functools import cache
from pathlib import Path

lazy import platformdirs
lazy from filelock import FileLock, Timeout

from shardlift.errors import BusyError, ShardliftError, UsageError
from shardlift.messages.remedy import advise

SYSTEM_STATE_DIR = Path("/var/lib/shardlift")
SYSTEM_SETTINGS = Path("/etc/shardlift.env")  # settings of the service, which uses the system state directory

PRIVATE_DIR_MODE = 0o700
TRAVERSABLE_DIR_MODE = 0o711
PRIVATE_FILE_MODE = 0o600

# The most permissive mode allowed for each subdirectory, by glob pattern.
_MAX_DIR_MODES = {
    "host-commands": PRIVATE_DIR_MODE,
    "images": TRAVERSABLE_DIR_MODE,
    "images/engines": TRAVERSABLE_DIR_MODE,
    "images/archives": PRIVATE_DIR_MODE,
    "images/cache": PRIVATE_DIR_MODE,
    "jvms": TRAVERSABLE_DIR_MODE,
    "nodes": TRAVERSABLE_DIR_MODE,
    "nodes/*": TRAVERSABLE_DIR_MODE,
    "sim": PRIVATE_DIR_MODE,
}
_NODE_DIR_MODE = 0o751  # a node directory belongs to the group of the engine's user
# Listed by name, because the directory may contain unrelated files. `master.key` is left out: if other users can read
# it, the key must be replaced, and `store.encryption` reports that.
_FILES = ("shardlift.*", "home.id*", "serve.json*", "serve.lock", "credentials.toml*", "master.key.lock", "users.lock")
_NAMES = (*_FILES, "master.key*", "host-commands", "images", "jvms", "nodes", "sim", "lost+found")
# A database that was copied to PostgreSQL is renamed to this prefix plus a timestamp.
_RETIRED_DB_PREFIX = "shardlift.db.copied-"
# Files that exist only after the first project is created, and only after the first start. Images are left out, because
# they can exist before any database.
_AFTER_PROJECT = ("credentials.toml", "nodes/*", "sim/*.json", f"{_RETIRED_DB_PREFIX}*")
_AFTER_START = (*_AFTER_PROJECT, "master.key", "shardlift.db-wal")

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,127}")
# Remedies for errors caused by the environment. Any other OSError is a bug in Shardlift.
_ERRNO_REMEDIES = {
    errno.ENOSPC: "free up space on that disk, then repeat the command",
    errno.EDQUOT: "free up space or increase this user's quota, then repeat the command",
    errno.EROFS: "mount that file system read-write, or set SHARDLIFT_HOME to a different directory",
    errno.EACCES: "run the command as the owner of that file, or set SHARDLIFT_HOME to a writable directory",
    errno.EPERM: "run the command as the owner of that file, or set SHARDLIFT_HOME to a writable directory",
    errno.ENOTDIR: "set SHARDLIFT_HOME to a directory, or move the file elsewhere",
    errno.ENOLCK: "set SHARDLIFT_HOME to a directory on a local disk: this file system does not support file locks",
    errno.ENOSYS: "set SHARDLIFT_HOME to a directory on a local disk: this file system cannot hold a database",
    errno.EIO: "check that disk: `dmesg` shows its errors",
    errno.ELOOP: "remove the symbolic link, then repeat the command",
    errno.EMFILE: "increase the open file limit (`ulimit -n`), then repeat the command",
    errno.ENFILE: "close other programs: the system has run out of file descriptors",
    errno.ENOMEM: "free up memory, then repeat the command",
}


def get_default_state_dir() -> Path:
    """Return the default state directory, which is normally the user's data directory.

    Root and the service user get the system-wide directory instead, because it is accessible to the system users that
    run the engines.
    """
    if os.geteuid() == 0 or (SYSTEM_STATE_DIR.exists() and SYSTEM_STATE_DIR.stat().st_uid == os.geteuid()):
        return SYSTEM_STATE_DIR
    return platformdirs.user_data_path("shardlift", appauthor=False)


def resolve_state_dir(text: str) -> Path:
    """Convert the value of SHARDLIFT_HOME to an absolute path, with a warning if it is relative.

    Expands `~`, because environment files and containers do not.
    """
    with suppress(RuntimeError):  # there is no such user
        text = str(Path(text).expanduser())
    path = Path(text).absolute()
    if str(path) != os.path.normpath(text):
        warn_once(f"SHARDLIFT_HOME={text} is a relative path, so it depends on the working directory; using {path}")
    return path


@cache  # warn once per process, even if the settings are reloaded
def warn_once(text: str) -> None:
    sys.stderr.write(f"warning: {text}\n")


def is_safe_path_component(text: str) -> bool:
    return _NAME.fullmatch(text) is not None


def validate_path_component(text: str, field: str) -> str:
    """Return `text` if it is safe to use as a path component; otherwise raise UsageError."""
    if not is_safe_path_component(text):
        raise UsageError(
            f"{field} {text!r} is not a valid directory name",
            field=field,
            value=text,
            remedy="use at most 128 letters, digits, dots, dashes and underscores, starting with a letter or digit",
        )
    return text


def load_state_dir_id(home: Path) -> str:
    """Return the ID of the state directory, creating it on first use.

    The ID does not change when the directory is moved or the machine is renamed.
    """
    path = home / "home.id"
    if not path.exists():  # readers take no lock, because a frozen holder would block all other processes
        with create_file_lock(home / "home.id.lock"):
            if not path.exists():
                write_private_file(path, uuid.uuid4().hex)
    return path.read_text()


def create_file_lock(path: Path) -> FileLock:
    """Return a lock on a file that only Shardlift's user can open, so that no other user can hold it."""
    _restrict_mode(path, PRIVATE_FILE_MODE)
    # With a soft lock, a killed process would lock the directory forever. An error is preferable.
    return FileLock(path, mode=PRIVATE_FILE_MODE, fallback_to_soft=False)


@contextmanager
def hold_server_lock(state_dir: Path) -> Iterator[None]:
    """Lock the state directory against other servers. Raises BusyError if a server is already using it."""
    lock = create_file_lock(state_dir / "serve.lock")
    try:
        lock.acquire(timeout=0)
    except Timeout:
        raise BusyError(_describe_lock_holder(state_dir), remedy="use that server, or stop it first") from None
    except OSError as error:
        raise make_state_dir_error(state_dir, error) from None
    try:
        yield
    finally:
        lock.release()


def _describe_lock_holder(state_dir: Path) -> str:
    try:
        holder = json.loads((state_dir / "serve.json").read_text())
        return (
            f"{state_dir} has been served by process {holder['pid']} on {holder['host']} since {holder['since']}, "
            f"at {holder['url']}"
        )
    except OSError, ValueError, KeyError, TypeError:
        return f"{state_dir} is being served by another process"


def write_private_file(path: Path, content: str | bytes) -> None:
    """Write a file atomically and durably, with access restricted to the current user."""
    new = path.with_name(f"{path.name}.new")
    new.unlink(missing_ok=True)
    with os.fdopen(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, PRIVATE_FILE_MODE), "wb") as sink:
        sink.write(content.encode() if isinstance(content, str) else content)
        sink.flush()
        os.fsync(sink.fileno())
    rename_durably(new, path)


def rename_durably(old: Path, new: Path) -> None:
    """Rename a file atomically, replacing any existing target, and sync the directory to disk."""
    old.replace(new)
    flush_path(new.parent)


def flush_tree(directory: Path) -> None:
    """Sync a directory and its contents to disk, without following links. No other user may be able to write to it."""
    for path in (*directory.rglob("*"), directory):
        if not path.is_symlink():
            flush_path(path)


def flush_path(path: Path) -> None:
    """Sync a file or directory to disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def make_dirs(path: Path, mode: int = TRAVERSABLE_DIR_MODE) -> None:
    """Create a directory and any missing parents with the given mode, regardless of the umask."""
    for directory in (*reversed(path.parents), path):
        if not directory.exists():
            directory.mkdir(exist_ok=True)
            directory.chmod(mode)


@contextmanager
def impersonate_owner(state_dir: Path) -> Iterator[None]:
    """Temporarily drop root privileges to those of the state directory's owner.

    This prevents symlink attacks, since the owner can replace any file in the directory with a link. Does nothing
    unless root is using another user's directory.
    """
    owner = _find_non_root_owner(state_dir)
    if owner is None:
        yield
        return
    groups = os.getgroups()
    gid = os.getegid()
    os.setgroups([owner.st_gid])
    os.setegid(owner.st_gid)
    os.seteuid(owner.st_uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(gid)
        os.setgroups(groups)


def _drop_privileges(state_dir: Path) -> None:
    """Permanently switch from root to the owner of the state directory, so that new files belong to that user."""
    owner = _find_non_root_owner(state_dir)
    if owner is None:
        return
    try:
        user = pwd.getpwuid(owner.st_uid)
    except KeyError:  # a user ID without a name
        os.setgroups([owner.st_gid])
    else:
        os.initgroups(user.pw_name, owner.st_gid)
        os.environ["HOME"] = user.pw_dir  # so that the user's own SSH configuration applies
    os.setgid(owner.st_gid)
    os.setuid(owner.st_uid)


def _find_non_root_owner(state_dir: Path) -> os.stat_result | None:
    file_stat = state_dir.stat() if os.geteuid() == 0 and state_dir.exists() else None
    return None if file_stat is None or file_stat.st_uid == 0 else file_stat


def prepare_state_dir(home: Path) -> None:
    """Create the state directory or fix its permissions. Raises UsageError if it is unusable.

    If root uses the directory of another user, such as the service user, the process continues as that user.
    """
    _drop_privileges(home)
    wanted = TRAVERSABLE_DIR_MODE if os.geteuid() == 0 else PRIVATE_DIR_MODE
    try:
        make_dirs(home, wanted)
        if not home.is_dir():
            raise UsageError(
                f"SHARDLIFT_HOME {home} is not a directory",
                field="SHARDLIFT_HOME",
                value=str(home),
                remedy=_ERRNO_REMEDIES[errno.ENOTDIR],
            )
        _require_writable(home)
        _restrict_all_permissions(home, wanted)
    except OSError as error:
        raise make_state_dir_error(home, error) from None


def make_state_dir_error(state_dir: Path, error: OSError) -> UsageError:
    """Convert an OSError from accessing the state directory to a UsageError with a remedy."""
    return UsageError(
        f"Shardlift cannot use SHARDLIFT_HOME {state_dir}: {error.strerror or error}",
        field="SHARDLIFT_HOME",
        value=str(state_dir),
        remedy=_ERRNO_REMEDIES.get(error.errno or 0, "set SHARDLIFT_HOME to a writable directory"),
    )


def find_database_evidence(state_dir: Path, *, of_project: bool) -> tuple[str, ...]:
    """List the files that indicate that the state directory has had a database.

    If `of_project` is true, list the files that indicate that the database had a project.

    Call this before inspecting the database, to avoid a race. In the opposite order, another process could initialize
    the directory between the two checks, and the database would appear to be lost.
    """
    patterns = _AFTER_PROJECT if of_project else _AFTER_START
    return tuple(
        sorted({path.relative_to(state_dir).parts[0] for pattern in patterns for path in state_dir.glob(pattern)})
    )


def retire_database(database: Path, now: datetime) -> None:
    """Rename a database that was copied to PostgreSQL, so that it is not used by accident."""
    rename_durably(database, database.with_name(f"{_RETIRED_DB_PREFIX}{now:%Y%m%d-%H%M%S}"))


def make_missing_database_error(database: Path, existing_files: tuple[str, ...], *, shared: bool = False) -> UsageError:
    """Build the error for a previously used state directory whose database is missing or empty.

    `existing_files` lists the files that indicate earlier use. Set `shared` for a PostgreSQL database, which counts as
    empty if it has no project.
    """
    state_dir = database.parent
    start_over = f"to start over without the old clusters, move the old state directory: mv {state_dir} {state_dir}.old"
    if shared:
        message = (
            "the PostgreSQL database is empty, but this state directory is not new: "
            f"it contains {', '.join(existing_files)}"
        )
        remedy = advise(
            "correct SHARDLIFT_DATABASE_URL; or fill that database, with `shardlift home copy --to postgresql` from "
            "this state directory or with `shardlift restore FILE` from a backup; or, {}",
            start_over,
        )
    elif any(name.startswith(_RETIRED_DB_PREFIX) for name in existing_files):
        message = f"the database of {state_dir} was copied to PostgreSQL, and the old one is no longer used"
        remedy = advise("set SHARDLIFT_DATABASE_URL; to switch back, then run `shardlift home copy --to sqlite`")
    else:
        message = (
            f"the database {database} is missing or empty, but the state directory contains {', '.join(existing_files)}"
        )
        remedy = advise("restore a backup with `shardlift restore FILE`; or, {}", start_over)
    return UsageError(message, field="SHARDLIFT_HOME", value=str(state_dir), remedy=remedy)


def translate_os_error(error: Exception) -> ShardliftError | None:
    """Return a user-facing error for an OS failure such as a full disk or denied permission, otherwise None."""
    if not isinstance(error, OSError) or error.errno not in _ERRNO_REMEDIES:
        return None
    where = f"{error.filename}: " if error.filename else ""
    return ShardliftError(f"{where}{error.strerror}", remedy=_ERRNO_REMEDIES[error.errno])


def _require_writable(state_dir: Path) -> None:
    if not os.access(state_dir, os.W_OK | os.X_OK, effective_ids=os.access in os.supports_effective_ids):
        number = errno.EROFS if os.statvfs(state_dir).f_flag & os.ST_RDONLY else errno.EACCES
        raise OSError(number, os.strerror(number))


def _restrict_all_permissions(state_dir: Path, wanted: int) -> None:
    """Tighten the file and directory permissions that an older version left too open.

    Each directory is restricted after its files, so one that is already restricted need not be scanned.

    This is safe only for paths that no other user can change. Snapshot directories are therefore skipped: they belong
    to the engines' user, and a link there could point to any file on the machine.
    """
    for node in state_dir.glob("nodes/*/*"):
        if _is_too_permissive(node, _NODE_DIR_MODE):
            _restrict_dir(node / "run", _NODE_DIR_MODE)
            _restrict_dir(node, _NODE_DIR_MODE)
    for pattern, max_mode in _MAX_DIR_MODES.items():
        for directory in state_dir.glob(pattern):
            _restrict_dir(directory, max_mode)
    for pattern in _FILES:
        for file in state_dir.glob(pattern):
            _restrict_mode(file, PRIVATE_FILE_MODE)
    if _is_dedicated_dir(state_dir):
        _restrict_mode(state_dir.resolve(), wanted)


def _is_dedicated_dir(state_dir: Path) -> bool:
    """Return whether the directory contains only Shardlift's files.

    The permissions of a shared directory such as /srv must not be tightened, because other users may need to list it.
    """
    names = {path.name for path in state_dir.iterdir()}
    shared = state_dir.stat().st_mode & stat.S_ISVTX
    return (
        not shared
        and "shardlift.db" in names
        and all(any(fnmatch(name, pattern) for pattern in _NAMES) for name in names)
    )


def _restrict_dir(directory: Path, max_mode: int) -> None:
    if _is_too_permissive(directory, max_mode):
        for file in directory.glob("*"):
            if not file.is_dir():
                _restrict_mode(file, PRIVATE_FILE_MODE)
        _restrict_mode(directory, max_mode)


def _restrict_mode(path: Path, max_mode: int) -> None:
    """Remove group and other permissions that exceed the given mode, if `_is_too_permissive` is true for the path."""
    if _is_too_permissive(path, max_mode):
        with suppress(FileNotFoundError):  # another process may remove it concurrently
            path.chmod(stat.S_IMODE(path.stat().st_mode) & (max_mode | 0o700))


def _is_too_permissive(path: Path, max_mode: int) -> bool:
    """Return whether the current user owns the path and its group or other permissions exceed `max_mode`.

    Always false for symlinks and hard-linked files. An archive can be a hard link to the user's original file, whose
    mode must not change.
    """
    try:
        file_stat = path.lstat()
    except FileNotFoundError, NotADirectoryError:
        return False
    is_not_link = stat.S_ISDIR(file_stat.st_mode) or (not stat.S_ISLNK(file_stat.st_mode) and file_stat.st_nlink == 1)
    return (
        is_not_link and file_stat.st_uid == os.geteuid() and bool(stat.S_IMODE(file_stat.st_mode) & ~max_mode & 0o077)
    )
