"""Run test hosts on one machine. Each host has its own address, root file system, systemd and sshd.

python -m tests.support.real_hosts.rack VERB
    up N             boot h1 ... hN (at most 9); the first time, make the base system and the packages too
    ssh NAME CMD     run CMD on a host as `ops`, who may use sudo without a password
    exec CMD ...     run a command of this machine on the hosts' network: pytest, curl, ssh
    kill NAME        power off without warning          boot NAME   switch on
    cut NAME         unplug the network cable           join NAME   plug it in, and undo `part`
    part NAME        separate a host from the other hosts; this machine still reaches all of them
    disk NAME SIZE   give a host its own empty data disk (such as 300M) from its next boot on
    ls               list the running hosts
    down             stop and remove all hosts, also after a crash; keep what all racks share
    purge            do the same, and remove what all racks share too

This module needs root, Debian 12, Linux 5.14, a cgroup v2 mounted anywhere, and a C compiler.

A rack consists of a directory for its hosts and one control group. HOSTS_DIR specifies the directory. One idle process
holds the namespaces with our mounts and network. The kernel removes them when the last of our processes ends. So any
number of racks can run at once, all with the same addresses.

The hosts see the shared packages and a JVM at /srv/share, read-only. All of them can write to /srv/backups.
"""

import ctypes
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.real_hosts.base import HOSTS_MAX, NET, get_base_system, get_cache_dir, get_ssh_key, get_tools_dir
from tests.support.real_hosts.ext4_image import MountedImage, create_image, wait_until_released

PROJECT = Path(__file__).parents[3]
_COMMAND = "python -m tests.support.real_hosts.rack"
BACKUPS = "/srv/backups"
_DATA = "var/lib/opensearch"  # where `disk` mounts the data disk
_OPTIONS = "redirect_dir=on"  # allows renaming the directories of a saved disk
_BOOT_TIMEOUT_S = 300
_KILL_TIMEOUT_S = 60
_COMMAND_TIMEOUT_S = 600
_CLONE_NEWNET = 0x40000000
_HOST_KEY = "ssh_host_ed25519_key"
# OpenSSH's default, sntrup761, costs more CPU time than most commands. This option is not in `ssh_config`, because
# Shardlift reads that file and must negotiate as it does for users.
_FAST_KEY_EXCHANGE = "-oKexAlgorithms=curve25519-sha256"


def _get_cgroup_root() -> Path:
    """Return the cgroup v2 mount point, under which each rack has its control group."""
    for line in Path("/proc/mounts").read_text().splitlines():
        _, where, kind, *_ = line.split()
        if kind == "cgroup2":
            return Path(where)
    raise RuntimeError("this machine has no cgroup v2 mounted; mount it: mount -t cgroup2 cgroup2 DIRECTORY")


def _list_cgroup_pids(group: Path) -> list[int]:
    return [int(pid) for path in group.rglob("cgroup.procs") for pid in path.read_text().split()]


def _kill_cgroup(group: Path) -> None:
    """Kill all processes in a control group, and then remove the group.

    Exiting processes keep the group busy for a moment, so the removal is retried.
    """
    deadline_s = time.monotonic() + _KILL_TIMEOUT_S
    while group.exists():
        (group / "cgroup.kill").write_text("1")
        try:
            for path in sorted(group.rglob("*/"), reverse=True):
                path.rmdir()
            group.rmdir()
        except OSError:
            if time.monotonic() > deadline_s:
                raise
            time.sleep(0.02)


def _freeze_cgroup(group: Path) -> None:
    """Suspend all processes in a control group."""
    (group / "cgroup.freeze").write_text("1")
    deadline_s = time.monotonic() + _KILL_TIMEOUT_S
    while "frozen 1" not in (group / "cgroup.events").read_text():
        if time.monotonic() > deadline_s:
            raise RuntimeError(f"the processes of {group} did not freeze within {_KILL_TIMEOUT_S} s")
        time.sleep(0.005)


def _start_in_cgroup(group: Path, *command: object, log: Path) -> None:
    """Start a command in its own control group. The command outlives the calling process."""
    group.mkdir(parents=True, exist_ok=True)
    arguments = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', group / "cgroup.procs", *command]
    with log.open("ab") as out:
        subprocess.Popen(
            [str(arg) for arg in arguments], stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True
        )


def _enter_network(namespace: int) -> None:
    """Move this thread, and the threads and processes that it starts later, into another network namespace."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.setns(namespace, _CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "cannot enter the hosts' network")


@dataclass(frozen=True)
class Rack:
    """A group of test hosts, named h1, h2 and so on, whose files are in one directory."""

    home: Path

    @property
    def _cgroup(self) -> Path:
        """The control group that contains all of the rack's processes. It outlives the process that started them."""
        return _get_cgroup_root() / ("hosts" + str(self.home.resolve()).replace("/", "-"))

    @property
    def is_running(self) -> bool:
        return bool(_list_cgroup_pids(self._cgroup / "rack"))

    @property
    def _namespace_pid(self) -> int:
        """The PID of the idle process that keeps the rack's namespaces alive."""
        pids = _list_cgroup_pids(self._cgroup / "rack")
        if not pids:
            raise RuntimeError(f"no hosts are running in {self.home}; start some: {_COMMAND} up 3")
        return pids[0]

    def _build_nsenter_command(self, *command: object, namespaces: tuple[str, ...] = ("--mount", "--net")) -> list[str]:
        """Return the command line that runs a command in the rack's namespaces."""
        return [str(arg) for arg in ("nsenter", "-t", self._namespace_pid, *namespaces, "--", *command)]

    def _run_in_namespaces(self, script: str) -> None:
        """Run a shell script in the rack's namespaces."""
        subprocess.run(self._build_nsenter_command("sh", "-ec", script), check=True, timeout=_COMMAND_TIMEOUT_S)

    def start_hosts(self, count: int, system: Path | None = None) -> None:
        """Boot the hosts and wait until all of them accept SSH connections.

        `system`: an operating system from `systems.py` to use instead of Debian 12.
        """
        from tests.support.real_hosts import packages  # noqa: PLC0415  (slow to import, and other verbs do not need it)

        if not 1 <= count <= HOSTS_MAX:
            raise ValueError(f"a rack has 1 to {HOSTS_MAX} hosts, not {count}")
        if (self.home / "share").is_symlink():
            raise RuntimeError(f"{self.home} already has hosts, possibly left by a crash; remove them: {_COMMAND} down")
        with ThreadPoolExecutor() as threads:
            futures = [
                threads.submit(make)
                for make in (packages.build_shared_jdk, packages.build_opensearch_debs, packages.fetch_extra_plugins)
            ]
            system = system or get_base_system()
            for future in futures:
                future.result()
        self.home.mkdir(parents=True, exist_ok=True)
        (self.home / "share").symlink_to(packages.get_share_dir())
        (self.home / "system").symlink_to(system)
        self._create_namespaces()
        names = [f"h{number}" for number in range(1, count + 1)]
        for name in names:
            self._create_host(name)
            self.reset_disk(name)
        self._configure_ssh(names)
        for name in names:
            self.boot(name, wait=False)
        for name in names:
            self.wait_for_ssh(name)

    def _configure_ssh(self, names: list[str]) -> None:
        """Write the `ssh_config` and `known_hosts` files for connecting to the hosts."""
        known = [
            f"{get_host_address(name)},{name} {(self.home / name / _HOST_KEY).with_suffix('.pub').read_text()}"
            for name in names
        ]
        (self.home / "known_hosts").write_text("".join(known))
        (self.home / "ssh_config").write_text(
            "".join(f"Host {name}\n  HostName {get_host_address(name)}\n" for name in names)
            + f"Host *\n  User ops\n  IdentityFile {get_ssh_key()}\n  IdentitiesOnly yes\n  BatchMode yes\n"
            "  ConnectTimeout 5\n  ServerAliveInterval 5\n"
            f"  UserKnownHostsFile {self.home}/known_hosts\n  StrictHostKeyChecking yes\n"
        )

    def _create_namespaces(self) -> None:
        """Start the idle process that keeps the rack's namespaces alive, and set up the network in them."""
        group = self._cgroup / "rack"
        _start_in_cgroup(group, "unshare", "--mount", "--net", "sleep", "infinity", log=self.home / "rack.log")
        deadline_s = time.monotonic() + _BOOT_TIMEOUT_S
        while "sleep" not in [Path(f"/proc/{pid}/comm").read_text().strip() for pid in _list_cgroup_pids(group)]:
            if time.monotonic() > deadline_s:
                raise RuntimeError(f"the rack did not start within {_BOOT_TIMEOUT_S} s; read {self.home / 'rack.log'}")
            time.sleep(0.01)
        # An empty /run and a plain cgroup v2 give systemd-nspawn the same environment on every machine.
        self._run_in_namespaces(f"""
            mount -t tmpfs tmpfs /run && mount -t cgroup2 cgroup2 /sys/fs/cgroup
            ip link set lo up && ip link add br0 type bridge
            ip address add {NET}.1/24 dev br0 && ip link set br0 up""")

    def _create_host(self, name: str) -> None:
        """Create a host's network interface and SSH host key."""
        (self.home / name).mkdir()
        host_key = self.home / name / _HOST_KEY
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", name, "-f", host_key], check=True)
        self._run_in_namespaces(f"""
            ip netns add {name}
            ip link add {name} type veth peer name eth0 netns {name} && ip link set {name} master br0
            ip -n {name} address add {get_host_address(name)}/24 dev eth0
            ip -n {name} link set lo up && ip -n {name} link set eth0 up""")

    def reset_disk(self, name: str, start: Path | None = None) -> None:
        """Power off the host and give it a fresh disk. `start` is an optional saved disk to initialize it from."""
        home = self.home / name
        _kill_cgroup(self._cgroup / name)
        for directory in ("disk", "work"):
            shutil.rmtree(home / directory, ignore_errors=True)
        for file in ("data.img", "root.img", "start"):
            (home / file).unlink(missing_ok=True)
        (home / "disk/etc/ssh").mkdir(parents=True)
        if start is None:  # a saved disk has this file already, and `record_files` relies on its age
            (home / "disk/etc/hostname").write_text(name + "\n")
        else:
            (home / "start").symlink_to(start)
        for file in (_HOST_KEY, f"{_HOST_KEY}.pub"):
            shutil.copy(home / file, home / "disk/etc/ssh")

    def save_disk(self, name: str, target: Path) -> None:
        """Power off the host and move its disk to `target`, from which `reset_disk` can initialize new disks."""
        self.kill(name)
        subprocess.run(["mv", self.home / name / "disk", target], check=True)

    def move_to_ext4(self, name: str) -> None:
        """Reboot the host with its files on an ext4 image, until `reset_disk`. Only there does a flush have a cost."""
        self.kill(name)
        home = self.home / name
        with tempfile.TemporaryDirectory(dir=home) as contents:
            (home / "disk").rename(Path(contents) / "disk")
            create_image(home / "root.img", Path(contents))
        self.boot(name)

    def get_image(self, name: str) -> MountedImage:
        """Return the image that `move_to_ext4` has created. It is mounted only in the running host's namespace."""
        home = (self.home / name).resolve()
        return MountedImage(home / "root.img", Path(f"/proc/{int((home / 'pid').read_text())}/root{home}/ext4"))

    def cut_power(self, name: str, *, commit_journal: bool) -> None:
        """Power off a host after `move_to_ext4`, and lose all that it has not flushed.

        With `commit_journal`, new files remain, but are empty. Otherwise, the latest changes of names are lost too.
        """
        image = self.get_image(name)
        _freeze_cgroup(self._cgroup / name)  # no process may see the I/O errors
        if commit_journal:
            image.commit_journal()
        image.shut_down()
        self.kill(name)

    def boot(self, name: str, *, wait: bool = True) -> None:
        """Power on a host. If `wait` is true, wait until it accepts SSH connections."""
        if _list_cgroup_pids(self._cgroup / name):
            raise RuntimeError(f"{name} is already running; to restart it, power it off first")
        _kill_cgroup(self._cgroup / name)
        self._set_link_state(name, "up")
        home = self.home / name
        layers = [layer.resolve() for layer in (home / "start", self.home / "system") if layer.exists()]
        # The usual disk is volatile (it ignores fsync), because no host outlives this machine.
        prepare, upper = "rm -rf work && mkdir work", "upperdir=disk,workdir=work,volatile"
        if (home / "root.img").exists():
            wait_until_released(home / "root.img")
            prepare = "mkdir -p ext4 && mount -o loop,noinit_itable root.img ext4 && mkdir -p ext4/work || exit"
            upper = "upperdir=ext4/disk,workdir=ext4/work"
        # The mounts disappear with the host. systemd-nspawn exits with code 133 when the host reboots.
        run = f"""
            cd {home} && echo $$ >pid && mkdir -p root && mkdir -p -m 1777 ../backups && {prepare}
            mount -t overlay -o lowerdir={":".join(map(str, layers))},{upper},{_OPTIONS} {name} root
            if test -f data.img; then mkdir -p root/{_DATA} && mount data.img root/{_DATA}; fi
            while {get_tools_dir()}/bin/systemd-nspawn --quiet --directory=root --boot --capability=CAP_NET_ADMIN \\
                --register=no --keep-unit --hostname={name} --network-namespace-path=/run/netns/{name} \\
                --bind-ro={(self.home / "share").resolve()}:/srv/share --bind={self.home}/backups:{BACKUPS} \\
                --resolv-conf=off --timezone=off --link-journal=no --console=pipe
                test $? = 133; do :; done"""
        command = self._build_nsenter_command("unshare", "--mount", "sh", "-c", run)
        _start_in_cgroup(self._cgroup / name, *command, log=home / "console.log")
        if wait:
            self.wait_for_ssh(name)

    def wait_for_ssh(self, name: str) -> None:
        """Wait until the host accepts SSH connections."""
        deadline_s = time.monotonic() + _BOOT_TIMEOUT_S
        while self.run_ssh(name, "true", stderr=subprocess.DEVNULL).returncode != 0:
            if time.monotonic() > deadline_s:
                log = self.home / name / "console.log"
                raise RuntimeError(f"{name} did not respond within {_BOOT_TIMEOUT_S} s; read {log}")
            time.sleep(0.1)

    def run_ssh(
        self, name: str, *command: str, timeout: float | None = _COMMAND_TIMEOUT_S, **options: Any
    ) -> subprocess.CompletedProcess[bytes]:
        """Run a command on a host as `ops`. Keyword arguments are passed to `subprocess.run`."""
        arguments = self._build_nsenter_command(
            "ssh", _FAST_KEY_EXCHANGE, "-F", self.home / "ssh_config", name, *command, namespaces=("--net",)
        )
        return subprocess.run(arguments, check=False, timeout=timeout, **options)

    def run(self, name: str, script: str, stdin: bytes = b"") -> str:
        """Run a shell script on a host as `ops`, assert that it succeeded, and return its stdout."""
        result = self.run_ssh(name, script, capture_output=True, input=stdin)
        output = result.stdout.decode()
        assert result.returncode == 0, (
            f"{name}: {script!r} exited with code {result.returncode}: {output}{result.stderr.decode()}"
        )
        return output

    def run_with_editor(self, name: str, command: str, *lines: str) -> None:
        """Run a command that opens an editor in a terminal, and have the editor write the given lines."""
        editor = f"#!/bin/sh\nfor file; do :; done\nprintf '%s\\n' {shlex.join(lines)} >\"$file\"\n"
        self.run(name, "sudo install -m 755 /dev/stdin /usr/local/bin/editor", editor.encode())
        result = self.run_ssh(name, "-tt", command, stdin=subprocess.DEVNULL, capture_output=True)
        assert result.returncode == 0, result.stdout

    def _set_link_state(self, name: str, state: str) -> None:
        self._run_in_namespaces(f"ip link set dev {name} {state}")

    def cut(self, name: str) -> None:
        """Disconnect the host from the network, as if its cable were unplugged."""
        self._set_link_state(name, "down")

    def kill(self, name: str) -> None:
        """Power off a host without a clean shutdown."""
        self.cut(name)  # first, or the kernel would close the killed processes' connections cleanly
        _kill_cgroup(self._cgroup / name)

    def part(self, name: str, *, parted: bool = True) -> None:
        """Partition a host from the other hosts, or end the partition.

        The host sends packets for the others to a nonexistent MAC address, so they are dropped without an error, as in
        a real network partition.
        """
        for other in {path.name for path in self.home.glob("h[1-9]")} - {name}:
            neighbor = f"{get_host_address(other)} dev eth0"
            if parted:
                self._run_in_namespaces(f"ip -n {name} neigh replace {neighbor} lladdr 02:00:00:00:00:01 nud permanent")
            else:
                self._run_in_namespaces(f"ip -n {name} neigh del {neighbor} 2>/dev/null || true")

    def join(self, name: str) -> None:
        """Reconnect the host to the network and end any partition."""
        self._set_link_state(name, "up")
        self.part(name, parted=False)

    def set_clock_offset(self, name: str, offset_s: int) -> None:
        """Shift the clock by `offset_s` seconds for all programs that the host starts from now on."""
        self.run(
            name,
            f"echo {offset_s} | sudo tee /etc/clock_offset && "
            "echo /usr/local/lib/clock.so | sudo tee /etc/ld.so.preload",
        )

    def read_network_statistics(self) -> str:
        """Return the rack's /proc/net/dev table. Traffic that a host sends counts as received on its bridge port."""
        return Path(f"/proc/{self._namespace_pid}/net/dev").read_text()

    def add_data_disk(self, name: str, size: str) -> None:
        """Give a host a separate, empty data disk, starting with its next boot."""
        image = self.home / name / "data.img"
        subprocess.run(["truncate", "-s", size, image], check=True)
        subprocess.run(["mkfs.ext4", "-q", "-m", "0", image], check=True)

    def list_running_hosts(self) -> dict[str, int]:
        """Return the number of processes on each running host."""
        counts = {path.name: len(_list_cgroup_pids(path)) for path in sorted(self._cgroup.glob("h[1-9]"))}
        return {name: count for name, count in counts.items() if count}

    def remove_hosts(self) -> None:
        """Stop and remove all hosts, including any that a crash left behind."""
        _kill_cgroup(self._cgroup)
        for path in self.home.glob("h[1-9]"):
            shutil.rmtree(path)
        for name in ("share", "system", "rack.log", "known_hosts", "ssh_config"):
            (self.home / name).unlink(missing_ok=True)
        if self.home.exists() and not any(self.home.iterdir()):
            self.home.rmdir()

    @contextmanager
    def join_host_network(self) -> Iterator[None]:
        """Temporarily move this thread, and any threads and processes that it starts, to the hosts' network."""
        with (
            Path("/proc/thread-self/ns/net").open() as original_ns,
            Path(f"/proc/{self._namespace_pid}/ns/net").open() as rack_ns,
        ):
            _enter_network(rack_ns.fileno())
            try:
                yield
            finally:
                _enter_network(original_ns.fileno())

    @contextmanager
    def join_cgroup(self) -> Iterator[None]:
        """Temporarily move this process into the rack's control group.

        If the process is killed, `remove_hosts` then terminates everything that it started.
        """
        line = next(line for line in Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::"))
        before, group = _get_cgroup_root() / line.removeprefix("0::/"), self._cgroup / "tests"
        group.mkdir(parents=True, exist_ok=True)
        (group / "cgroup.procs").write_text(str(os.getpid()))
        try:
            yield
        finally:
            (before / "cgroup.procs").write_text(str(os.getpid()))

    def exec_command(self, *command: str) -> None:
        """Replace this process with a command on the hosts' network. The command is killed when the rack is removed."""
        with self.join_cgroup(), self.join_host_network():
            os.execvp(command[0], command)


def get_host_address(name: str) -> str:
    """Return the IP address of a host."""
    return f"{NET}.1{name[1:]}"


@contextmanager
def run_temporary_rack(count: int, system: Path | None = None) -> Iterator[Rack]:
    """Boot temporary hosts and join their network. They are removed even if this process is killed."""
    rack = Rack(Path(tempfile.mkdtemp(prefix="shardlift-hosts-")))
    # The guard removes the rack when its stdin closes. The kernel closes it even if this process is killed.
    # `down` preserves the backups and any files that tests have added, so the guard then deletes the private directory.
    script = 'cat >/dev/null; "$@" && rm -rf -- "$HOSTS_DIR"'
    guard = subprocess.Popen(
        ["sh", "-c", script, "guard", sys.executable, "-m", __name__, "down"],
        env={**os.environ, "HOSTS_DIR": str(rack.home)}, cwd=PROJECT, stdin=subprocess.PIPE, start_new_session=True,
    )  # fmt: skip
    assert guard.stdin is not None
    try:
        with rack.join_cgroup():
            rack.start_hosts(count, system)
            with rack.join_host_network():
                yield rack
    finally:
        guard.stdin.close()
        if guard.wait(_COMMAND_TIMEOUT_S) != 0:
            raise RuntimeError(f"hosts may still run; remove them: HOSTS_DIR={rack.home} {_COMMAND} down")


def get_default_rack() -> Rack:
    """Return the rack in the directory that the HOSTS_DIR variable specifies."""
    return Rack(Path(os.environ.get("HOSTS_DIR", "/var/tmp/shardlift-hosts")).absolute())


def _purge_cache(rack: Rack) -> None:
    rack.remove_hosts()
    others = [path.name for path in _get_cgroup_root().glob("hosts-*")]
    if others:
        raise RuntimeError(f"cannot remove the shared files while other racks use them: {', '.join(others)}")
    shutil.rmtree(get_cache_dir())


def main(verb: str = "help", *words: str) -> int:
    """Run a subcommand and return its exit code. For SSH, that is the exit code of the remote command."""
    rack = get_default_rack()
    match verb, words:
        case "up", (count,):
            rack.start_hosts(int(count))
        case "ssh", (name, *command):
            return rack.run_ssh(name, *command, timeout=None).returncode
        case "exec", (_, *_):
            rack.exec_command(*words)
        case (("kill" | "boot" | "cut" | "join" | "part"), (name,)):
            getattr(rack, verb)(name)
        case "disk", (name, size):
            rack.add_data_disk(name, size)
        case "ls", ():
            for host, processes in rack.list_running_hosts().items():
                print(f"{host}  {get_host_address(host)}  {processes} processes")
        case "down", ():
            rack.remove_hosts()
        case "purge", ():
            _purge_cache(rack)
        case _:
            print(__doc__)
            return 2
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main(*sys.argv[1:]))
    except (RuntimeError, ValueError, OSError) as error:
        sys.exit(str(error))
