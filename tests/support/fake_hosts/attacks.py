"""Simulated attacks in which the engine's user plants links, FIFOs and other traps in its own directories.

An engine can be compromised. Its user owns the node's `config`, `data`, `logs` and `run/tmp` directories and the
cluster's `snapshots` directory, in which Shardlift works as root. `TRAPS` lists the traps at paths that Shardlift uses.
"""

import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

SECRET = "only-for-root"
_LOCK_HOLDER_SCRIPT = """
import fcntl, sys, time
locks = [open(name, "r+") for name in sys.argv[1:]]
for lock in locks:
    fcntl.lockf(lock, fcntl.LOCK_EX)
print("locked", flush=True)
time.sleep(600)
"""

_LOCK_LINK_KINDS = ("link to a lock", "hard link to a lock")
_TARGET_PATHS = {
    "configuration": ("config/.shardlift.json", "config/certs", "config/jvm.options"),
    "settings": ("config/opensearch.yml",),
    "logs and snapshots": (
        *("logs/cluster-1.log", "logs/console.1.log", "logs/console.log", "run/tmp/work"),
        *("../snapshots/file", "../snapshots/run"),
    ),
}
"""The paths to attack, grouped by purpose.

A trap at one path can abort a step before it reaches the next, so paths can share a group only if no step uses both.
"""
_LOCKS = {
    "data/node.lock": (*_LOCK_LINK_KINDS, "FIFO"),
    "data/nodes": ("link to a directory", "FIFO"),
    "data/nodes/0": ("link to a directory", "FIFO"),
    "data/nodes/0/node.lock": (*_LOCK_LINK_KINDS, "FIFO"),
}
"""The paths that show whether a node is running, and their traps.

`tests/flows/hosts/test_data_lock.py` covers the other traps.
"""


@dataclass(frozen=True)
class ProtectedResources:
    """Root-owned resources that the engine's user must never reach: a secret, a directory, and a daemon with a lock."""

    directory: Path
    daemon: subprocess.Popen[bytes]

    @property
    def secret(self) -> Path:
        return self.directory / "secret"

    @property
    def lock(self) -> Path:
        return self.directory / "daemon.lock"

    def capture_state(self) -> dict[str, object]:
        """Return everything that an attack could change: file contents, owners, modes and the daemon's status."""
        snapshot: dict[str, object] = {"daemon ended": self.daemon.poll()}
        for path in sorted(self.directory.rglob("*")):
            status = path.lstat()
            content = path.read_bytes() if path.is_file() else b""
            snapshot[str(path.relative_to(self.directory))] = (status.st_uid, status.st_gid, status.st_mode, content)
        return snapshot


@contextmanager
def create_protected_resources(directory: Path) -> Iterator[ProtectedResources]:
    """Create the protected resources in a new directory. The daemon is killed when the context exits."""
    (directory / "precious").mkdir(parents=True)
    (directory / "precious" / "file").write_text(SECRET)
    (directory / "precious" / "node.lock").write_text(SECRET)
    for file in (directory / "precious").iterdir():
        file.chmod(0o644)  # so that a removed permission is detected under any umask
    (directory / "secret").write_text(SECRET)
    (directory / "secret").chmod(0o600)
    (directory / "daemon.lock").touch(mode=0o644)
    with hold_file_locks(directory / "daemon.lock", directory / "precious" / "node.lock") as daemon:
        yield ProtectedResources(directory, daemon)


@contextmanager
def hold_file_locks(*files: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run a root-owned daemon that holds locks on the given files."""
    with subprocess.Popen([sys.executable, "-c", _LOCK_HOLDER_SCRIPT, *files], stdout=subprocess.PIPE) as daemon:
        try:
            assert daemon.stdout is not None
            assert daemon.stdout.readline() == b"locked\n"
            yield daemon
        finally:
            daemon.kill()


def _create_socket(place: Path, _: ProtectedResources) -> None:
    # Socket paths have a short length limit, so bind through a descriptor of the parent directory.
    with socket.socket(socket.AF_UNIX) as sock:
        sock.bind(f"/proc/self/fd/{(dir_fd := os.open(place.parent, os.O_RDONLY))}/{place.name}")
        os.close(dir_fd)


def _create_nested_dirs(place: Path, _: ProtectedResources) -> None:
    (place / "inner" / "innermost").mkdir(parents=True)


TRAP_FACTORIES: dict[str, Callable[[Path, ProtectedResources], None]] = {
    "link to a secret": lambda path, out: path.symlink_to(out.secret),
    "link to a lock": lambda path, out: path.symlink_to(out.lock),
    "link to a directory": lambda path, out: path.symlink_to(out.directory / "precious"),
    "link to itself": lambda path, _: path.symlink_to(path.name),
    "link to nothing": lambda path, out: path.symlink_to(out.directory / "made"),
    "hard link to a secret": lambda path, out: path.hardlink_to(out.secret),
    "hard link to a lock": lambda path, out: path.hardlink_to(out.lock),
    "FIFO": lambda path, _: os.mkfifo(path),
    "socket": _create_socket,
    "directory": _create_nested_dirs,
}


TRAPS = {
    f"{target}: {kind}": (names, kind)
    for target, names in _TARGET_PATHS.items()
    for kind in TRAP_FACTORIES
    if kind not in _LOCK_LINK_KINDS
}
TRAPS |= {f"{name}: {kind}": ((name,), kind) for name, kinds in _LOCKS.items() for kind in kinds}
"""For each test case, the paths to attack together and the kind of trap."""


def plant_trap(root: Path, name: str, kind: str, protected: ProtectedResources, uid: int) -> None:
    """Replace a path in the node directory `root` with a trap, as the engine's user could."""
    path = root / name
    missing = [parent for parent in (path.parent, *path.parent.parents) if not parent.exists()]
    path.parent.mkdir(parents=True, exist_ok=True)
    if path.exists() or path.is_symlink():
        path.rename(path.with_name(f"{path.name}.was"))
    TRAP_FACTORIES[kind](path, protected)
    inside = () if path.is_symlink() else path.rglob("*")  # a link's target stays owned by root
    for created in (*missing, *(() if kind.startswith("hard link") else (path, *inside))):
        os.chown(created, uid, uid, follow_symlinks=False)


def unblock_fifos(root: Path) -> bool:
    """Unblock every process that is waiting on a FIFO under `root`. Return whether there was one."""
    waited = False
    for path in root.rglob("*"):
        if path.is_fifo():
            for mode in (os.O_WRONLY, os.O_RDONLY):
                try:
                    end = os.open(path, mode | os.O_NONBLOCK)
                except OSError:  # no process has opened the other end
                    continue
                os.close(end)
                waited = waited or mode == os.O_WRONLY
    return waited
