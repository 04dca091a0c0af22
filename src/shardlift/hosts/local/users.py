"""The system users that engines run as.

If Shardlift runs as root, each cluster gets its own user, so that no engine can read another cluster's data.
"""

import grp
import os
import pwd
import shutil
import stat
import subprocess
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from pathlib import Path

import psutil

from shardlift.config.state_dir import create_file_lock
from shardlift.errors import DriverError, UsageError
from shardlift.hosts.local import untrusted_dirs
from shardlift.hosts.local.layout import NodePaths
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise
from shardlift.processes.subprocesses import run_command


@dataclass(frozen=True, slots=True)
class NodeUser:
    """The user that engine processes run as.

    If `drops_privileges` is true, Shardlift runs as root and the host agent switches to this user. Otherwise, this is
    the user that Shardlift itself runs as.
    """

    name: str
    uid: int
    gid: int
    groups: tuple[int, ...]
    drops_privileges: bool

    def take_ownership(self, *directories: Path) -> None:
        """Recursively make this user the owner of the directories. Does nothing for Shardlift's own user.

        A directory that the user already owns is skipped. Links inside the directories are never followed.
        """
        if self.drops_privileges:
            for directory in directories:
                untrusted_dirs.chown_tree(directory, self.uid, self.gid)

    def find_inaccessible_path(self, path: Path) -> Path | None:
        """Return the first component of the resolved path that the user cannot enter or read, or None."""
        resolved = path.resolve()
        for part in (*reversed(resolved.parents), resolved):
            entered = part.stat()
            needed = stat.S_IXOTH if part.is_dir() else stat.S_IROTH
            if not self._has_permission(entered, needed):
                return part
        return None

    def require_access(self, path: Path, description: str) -> None:
        """Raise DriverError if the user cannot access `path`, reporting the first inaccessible component."""
        blocked = self.find_inaccessible_path(path)
        if blocked is not None:
            verb, mode = ("enter", "o+x") if blocked.is_dir() else ("read", "o+rX")
            raise DriverError(
                f"the user {self.name} cannot access {description} {path}: it has no permission to {verb} {blocked}",
                remedy=advise(
                    "run `{}`, or move SHARDLIFT_HOME, or set SHARDLIFT_NODE_USER to a different user",
                    command("chmod {} {}", mode, blocked),
                ),
            )

    def _has_permission(self, entry: os.stat_result, other_bit: int) -> bool:
        if self.uid == 0:
            return True
        if entry.st_uid == self.uid:
            return bool(entry.st_mode & other_bit << 6)
        if entry.st_gid in self.groups:
            return bool(entry.st_mode & other_bit << 3)
        return bool(entry.st_mode & other_bit)


UNPRIVILEGED_USER = NodeUser("others", -1, -1, (), drops_privileges=False)
"""A user with no special permissions, such as a cluster's newly created user."""


def resolve_node_user(name: str) -> NodeUser:
    """Return the named user when running as root, otherwise the current user.

    Raises UsageError if the named user is root or does not exist.
    """
    if uid := os.geteuid():
        return NodeUser(
            _find_username(uid) or str(uid), uid, os.getegid(), (*os.getgroups(), os.getegid()), drops_privileges=False
        )
    user = find_user(name)
    if user is None or user.uid == 0:
        raise UsageError(
            f"engines cannot run as {name!r}: " + ("this user is root" if user else "this user does not exist"),
            field="SHARDLIFT_NODE_USER",
            value=name,
            remedy="set SHARDLIFT_NODE_USER to an existing user other than root, or leave it empty",
        )
    return user


def find_user(name: str) -> NodeUser | None:
    """Look up a system user to drop privileges to, or return None if it does not exist."""
    try:
        entry = pwd.getpwnam(name)
    except KeyError:
        return None
    groups = {entry.pw_gid, *(group.gr_gid for group in grp.getgrall() if name in group.gr_mem)}
    return NodeUser(name, entry.pw_uid, entry.pw_gid, tuple(sorted(groups)), drops_privileges=True)


def find_directory_owner(directory: Path) -> NodeUser | None:
    """Return the engine user that owns a directory, or None if it is missing or owned by root."""
    uid = directory.stat().st_uid if directory.exists() else 0
    return resolve_node_user(_find_username(uid) or str(uid)) if uid else None


def _find_username(uid: int) -> str | None:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:  # a container user without a passwd entry, or a deleted user
        return None


_TIMEOUT_S = 60
_USERADD_ATTEMPTS = 10
_SEARCH_PATH = "/usr/sbin:/sbin:/usr/bin:/bin"  # a service or a cron job may have a shorter PATH
_SYSTEM_IDS = range(999, 100, -1)  # the usual range of system users, in the order in which useradd takes them
_ID_LENGTH = 13  # 48 random bits of the cluster ID; user names are limited to 32 characters


class SystemUsers:
    """A manager for the system users that run the engines of one state directory.

    `setting` is the value of SHARDLIFT_NODE_USER. If it is set, all clusters use that user instead of one user each.
    `lock` is the file to lock while creating or deleting users, because concurrent useradd calls can assign two UIDs to
    the same name.
    """

    def __init__(self, setting: str, lock: Path, *, programs: str = _SEARCH_PATH) -> None:
        """Initialize the manager. `programs` is the colon-separated search path for useradd and userdel."""
        self._setting = setting
        self._lock = lock
        self._programs = programs

    def find_shared_user(self) -> NodeUser | None:
        """Return the user that all engines share, if any: the configured user, or the current user when not root."""
        return resolve_node_user(self._setting) if self._setting or os.geteuid() != 0 else None

    def ensure_node_user(self, paths: NodePaths) -> NodeUser:
        """Return the user that the node will run as at its next start.

        If this machine cannot create users, a node created by an earlier Shardlift version keeps its old user.
        """
        shared = self.find_shared_user()
        if shared is not None:
            return shared
        try:
            return self.ensure_cluster_user(paths.root.parent.name)
        except DriverError:
            former = find_directory_owner(paths.data)
            if former is None:
                raise
            return former

    def assign_ownership(self, paths: NodePaths) -> NodeUser:
        """Make the node's user the owner of a stopped node's directories, and deny access to other clusters' users."""
        user = self.ensure_node_user(paths)
        if user.drops_privileges:
            os.chown(paths.root, 0, user.gid)
            paths.root.chmod(0o750)
            paths.root.parent.chmod(0o711)
            user.take_ownership(*(directory for directory in paths.engine_owned if directory.exists()))
        return user

    def ensure_cluster_user(self, cluster_id: str) -> NodeUser:
        """Return the cluster's own system user, and create it if it is missing. Raises DriverError if that fails."""
        name = make_account_name(cluster_id)
        user = find_user(name)
        if user is not None:
            return user
        with self._acquire_lock():
            output = "" if find_user(name) else self._create_user(name, f"Shardlift cluster {cluster_id}")
        created = find_user(name)
        if created is None:
            raise DriverError(
                f"Shardlift cannot create the system user {name} for this cluster's engines: {output}",
                remedy="fix the cause, or install useradd (package `passwd` or `shadow-utils`) if it is missing; or "
                "set SHARDLIFT_NODE_USER to an existing user for all engines",
            )
        return created

    def remove(self, cluster_id: str) -> None:
        """Delete the cluster's system user, if there is one. Raises DriverError while that user has processes."""
        name = make_account_name(cluster_id)
        user = find_user(name)
        if user is None:
            return
        # userdel also refuses if there are zombies, which can persist forever in a container. Check for live processes
        # here instead, and use --force.
        running = [
            process
            for process in psutil.process_iter()
            if _is_running_as(process, user.uid) and _is_in_same_namespace(process)
        ]
        if running:
            pid = running[0].pid
            raise DriverError(
                f"the system user {name} of the deleted cluster is still running process {pid}",
                remedy=advise(
                    "check it with `{}`; when it has exited, delete the cluster again", command("ps -fp {}", pid)
                ),
            )
        with self._acquire_lock():
            output = self._run("userdel", "--force", name)
        if find_user(name) is not None:
            raise DriverError(
                f"Shardlift cannot delete the system user {name}: {output}",
                remedy=advise("run `{}`", command("userdel {}", name)),
            )

    def _acquire_lock(self) -> AbstractContextManager[object]:
        return create_file_lock(self._lock).acquire(timeout=_TIMEOUT_S)

    def _create_user(self, name: str, comment: str) -> str:
        """Run useradd and return its error output.

        The call is retried if another process takes the chosen UID first. This can happen because each state directory
        has its own lock file.
        """
        # After a crash there may be a group without its user.
        group = ("--gid", name) if _is_group(name) else ("--user-group",)
        home_options = ("--no-create-home", "--home-dir", "/nonexistent", "--shell", "/usr/sbin/nologin")
        output = ""
        for _ in range(_USERADD_ATTEMPTS):
            uid = _find_unused_uid()
            number = () if uid is None else ("--uid", str(uid))
            output = self._run("useradd", "--system", *number, *group, *home_options, "--comment", comment, name)
            if uid is None or _find_username(uid) in {name, None}:
                break
        return output

    def _run(self, program: str, *arguments: str) -> str:
        """Run a user management program, and return its error output or the reason that it could not run."""
        path = shutil.which(program, path=self._programs)
        if path is None:
            return f"{program} is not installed on this machine"
        try:
            result = run_command([path, *arguments], timeout_s=_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            return f"{program} timed out after {_TIMEOUT_S} s"
        return result.stderr.decode(errors="replace").strip() or f"{program} exited with code {result.returncode}"


def make_account_name(cluster_id: str) -> str:
    return f"shardlift-{cluster_id[:_ID_LENGTH].lower()}"


def _find_unused_uid() -> int | None:
    """Return a system UID that no user, group or process has, or None.

    Processes are checked because containers also use UIDs in this range (postgres and redis run as 999). A process with
    the same UID as the engine could read the cluster's data.
    """
    used_ids = {entry.pw_uid for entry in pwd.getpwall()} | {entry.gr_gid for entry in grp.getgrall()}
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            used_ids.update(process.uids())
    return next((uid for uid in _SYSTEM_IDS if uid not in used_ids), None)


def _is_in_same_namespace(process: psutil.Process) -> bool:
    """Return whether the process is in Shardlift's PID namespace.

    This distinguishes engine processes from container processes that happen to have the same UID.
    """
    try:
        return Path(f"/proc/{process.pid}/ns/pid").readlink() == Path("/proc/self/ns/pid").readlink()
    except OSError:
        return False


def _is_running_as(process: psutil.Process, uid: int) -> bool:
    with suppress(psutil.Error):
        return uid in process.uids() and process.status() != psutil.STATUS_ZOMBIE
    return False


def _is_group(name: str) -> bool:
    try:
        grp.getgrnam(name)
    except KeyError:
        return False
    return True
