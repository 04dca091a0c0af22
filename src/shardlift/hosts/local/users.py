"""The users that engines run as. If Shardlift runs as root, each cluster has a system user of its own.

So no engine can read the data of another cluster.
"""

from __future__ import annotations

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

from shardlift.config.home import file_lock
from shardlift.errors import DriverError, UsageError
from shardlift.hosts.local import guarded
from shardlift.hosts.local.layout import NodePaths
from shardlift.system.program import run_command
from shardlift.text.printed import command
from shardlift.text.remedy import advise


@dataclass(frozen=True, slots=True)
class NodeUser:
    """The user of engine processes. `drops`: we are root, and the agent becomes this user. Else it is our own."""

    name: str
    uid: int
    gid: int
    groups: tuple[int, ...]
    drops: bool

    def own(self, *folders: Path) -> None:
        """Make the user the owner of the folders and their content. Does nothing if it is our own user.

        A folder that the user already owns stays as it is. Links in it cannot lead us to other files.
        """
        if self.drops:
            for folder in folders:
                guarded.give(folder, self.uid, self.gid)

    def blocked_at(self, path: Path) -> Path | None:
        """Return the first folder on the resolved path that the user cannot enter, or an unreadable file. Else None."""
        resolved = path.resolve()
        for part in (*reversed(resolved.parents), resolved):
            entered = part.stat()
            needed = stat.S_IXOTH if part.is_dir() else stat.S_IROTH
            if not self._allowed(entered, needed):
                return part
        return None

    def require(self, path: Path, what: str) -> None:
        """Raise DriverError if the user cannot reach `path`. It names the first folder that the user cannot enter."""
        blocked = self.blocked_at(path)
        if blocked is not None:
            verb, right = ("enter", "o+x") if blocked.is_dir() else ("read", "o+rX")
            raise DriverError(
                f"the user {self.name} cannot access {what} {path}: it has no permission to {verb} {blocked}",
                remedy=advise(
                    "run `{}`, or move SHARDLIFT_HOME, or set SHARDLIFT_NODE_USER to a different user",
                    command("chmod {} {}", right, blocked),
                ),
            )

    def _allowed(self, entry: os.stat_result, other_bit: int) -> bool:
        if self.uid == 0:
            return True
        if entry.st_uid == self.uid:
            return bool(entry.st_mode & other_bit << 6)
        if entry.st_gid in self.groups:
            return bool(entry.st_mode & other_bit << 3)
        return bool(entry.st_mode & other_bit)


OTHERS = NodeUser("others", -1, -1, (), drops=False)
"""A user without any special rights, such as the new user of a cluster."""


def node_user(name: str) -> NodeUser:
    """Return the named user if we are root, else our own. Raises UsageError if engines cannot run as the named user."""
    if uid := os.geteuid():
        return NodeUser(_name(uid) or str(uid), uid, os.getegid(), (*os.getgroups(), os.getegid()), drops=False)
    found = find_user(name)
    if found is None or found.uid == 0:
        raise UsageError(
            f"engines cannot run as {name!r}: " + ("this user is root" if found else "this user does not exist"),
            field="SHARDLIFT_NODE_USER",
            value=name,
            remedy="set SHARDLIFT_NODE_USER to an existing user other than root, or leave it empty",
        )
    return found


def find_user(name: str) -> NodeUser | None:
    """Return the user of this name, for root to become, or None if there is none."""
    try:
        entry = pwd.getpwnam(name)
    except KeyError:
        return None
    groups = {entry.pw_gid, *(group.gr_gid for group in grp.getgrall() if name in group.gr_mem)}
    return NodeUser(name, entry.pw_uid, entry.pw_gid, tuple(sorted(groups)), drops=True)


def owner(folder: Path) -> NodeUser | None:
    """Return the user that the engine with this folder has run as. Never root."""
    uid = folder.stat().st_uid if folder.exists() else 0
    return node_user(_name(uid) or str(uid)) if uid else None


def _name(uid: int) -> str | None:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:  # a user of a container without an entry, or a deleted user
        return None


_TIMEOUT_S = 60
_PROGRAMS = "/usr/sbin:/sbin:/usr/bin:/bin"  # a service or a cron job may have a shorter PATH
_SYSTEM_IDS = range(999, 100, -1)  # the usual range of system users, in the order in which useradd takes them
_ID_LENGTH = 13  # 48 random bits of a cluster's id; a user's name has 32 characters at most


class SystemUsers:
    """The users that the engines of one home run as.

    `setting`: SHARDLIFT_NODE_USER, which replaces the clusters' own users by one. `lock`: a process locks this file
    before it creates or deletes users of this home, because two useradd at once give one name two user ids.
    """

    def __init__(self, setting: str, lock: Path, *, programs: str = _PROGRAMS) -> None:
        """`programs`: folders that may have useradd and userdel, separated by colons."""
        self._setting = setting
        self._lock = lock
        self._programs = programs

    def shared(self) -> NodeUser | None:
        """Return the user of all engines: that of the setting, or our own if we are not root. Otherwise None."""
        return node_user(self._setting) if self._setting or os.geteuid() != 0 else None

    def of_node(self, paths: NodePaths) -> NodeUser:
        """Return the user that the node runs as from its next start on.

        If this machine cannot create users, a node of an earlier version of Shardlift keeps its old one.
        """
        shared = self.shared()
        if shared is not None:
            return shared
        try:
            return self.of_cluster(paths.root.parent.name)
        except DriverError:
            former = owner(paths.data)
            if former is None:
                raise
            return former

    def own(self, paths: NodePaths) -> NodeUser:
        """Make the node's user the owner of a stopped node's folders, and lock out the users of other clusters."""
        user = self.of_node(paths)
        if user.drops:
            os.chown(paths.root, 0, user.gid)
            paths.root.chmod(0o750)
            paths.root.parent.chmod(0o711)
            user.own(*(folder for folder in paths.engine_owned if folder.exists()))
        return user

    def of_cluster(self, cluster_id: str) -> NodeUser:
        """Return the cluster's own system user, and create it if it is missing. Raises DriverError if that fails."""
        name = account_name(cluster_id)
        found = find_user(name)
        if found is not None:
            return found
        with self._alone():
            output = "" if find_user(name) else self._add(name, f"Shardlift cluster {cluster_id}")
        made = find_user(name)
        if made is None:
            raise DriverError(
                f"Shardlift cannot create the system user {name} for this cluster's engines: {output}",
                remedy="fix the cause, or install useradd (package `passwd` or `shadow-utils`) if it is missing; or "
                "set SHARDLIFT_NODE_USER to an existing user for all engines",
            )
        return made

    def remove(self, cluster_id: str) -> None:
        """Delete the cluster's system user, if there is one. Raises DriverError while that user has processes."""
        name = account_name(cluster_id)
        found = find_user(name)
        if found is None:
            return
        # userdel refuses because of zombies, too, which can stay in a container for ever. So we check and use --force.
        running = [process for process in psutil.process_iter() if _runs_as(process, found.uid) and _is_here(process)]
        if running:
            pid = running[0].pid
            raise DriverError(
                f"the system user {name} of the deleted cluster is still running process {pid}",
                remedy=advise(
                    "check it with `{}`; when it has exited, delete the cluster again", command("ps -fp {}", pid)
                ),
            )
        with self._alone():
            output = self._run("userdel", "--force", name)
        if find_user(name) is not None:
            raise DriverError(
                f"Shardlift cannot delete the system user {name}: {output}",
                remedy=advise("run `{}`", command("userdel {}", name)),
            )

    def _alone(self) -> AbstractContextManager[object]:
        return file_lock(self._lock).acquire(timeout=_TIMEOUT_S)

    def _add(self, name: str, comment: str) -> str:
        # After a crash there may be a group without its user.
        group = ("--gid", name) if _is_group(name) else ("--user-group",)
        place = ("--no-create-home", "--home-dir", "/nonexistent", "--shell", "/usr/sbin/nologin")
        uid = _unused_uid()
        number = () if uid is None else ("--uid", str(uid))
        return self._run("useradd", "--system", *number, *group, *place, "--comment", comment, name)

    def _run(self, program: str, *arguments: str) -> str:
        """Run a program that manages users. Returns its error output, or why it did not run."""
        path = shutil.which(program, path=self._programs)
        if path is None:
            return f"{program} is not installed on this machine"
        try:
            answer = run_command([path, *arguments], timeout_s=_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            return f"{program} timed out after {_TIMEOUT_S} s"
        return answer.stderr.decode(errors="replace").strip() or f"{program} exited with code {answer.returncode}"


def account_name(cluster_id: str) -> str:
    return f"shardlift-{cluster_id[:_ID_LENGTH].lower()}"


def _unused_uid() -> int | None:
    """Return an id that neither a user nor a process has, None if there is none.

    Images of containers choose such ids, too: postgres and redis run as 999. They could then read the cluster's data.
    """
    taken = {entry.pw_uid for entry in pwd.getpwall()} | {entry.gr_gid for entry in grp.getgrall()}
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            taken.update(process.uids())
    return next((uid for uid in _SYSTEM_IDS if uid not in taken), None)


def _is_here(process: psutil.Process) -> bool:
    """Return whether the process runs in our own process namespace, as all engines do. A container has another one."""
    try:
        return Path(f"/proc/{process.pid}/ns/pid").readlink() == Path("/proc/self/ns/pid").readlink()
    except OSError:
        return False


def _runs_as(process: psutil.Process, uid: int) -> bool:
    with suppress(psutil.Error):
        return uid in process.uids() and process.status() != psutil.STATUS_ZOMBIE
    return False


def _is_group(name: str) -> bool:
    try:
        grp.getgrnam(name)
    except KeyError:
        return False
    return True
