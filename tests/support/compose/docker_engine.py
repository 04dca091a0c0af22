"""A private Docker engine with a registry and an SSH server, in its own network and mount namespaces.

Requires root. The binaries are unpacked instead of installed, so no Docker service is added to this machine.
"""

import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tests.support import needs
from tests.support.conda import install_package
from tests.support.real_hosts import base
from tests.support.real_hosts.rack import (
    _enter_network,
    _get_cgroup_root,
    _kill_cgroup,
    _list_cgroup_pids,
    _start_in_cgroup,
)

REGISTRY, SSH_HOST = "localhost:5000", "docker-host"
_PACKAGES = ("docker.io", "containerd", "runc", "docker-registry", "openssh-server")
_LIBRARIES = ("iproute2", "iptables", "procps", "libdevmapper1.02.1", "libseccomp2", "libwrap0", "openssh-client")
_TIMEOUT_S = 600
_NAMESPACES = """
mount -t tmpfs tmpfs /run && mkdir /run/sshd && mount -t cgroup2 cgroup2 /sys/fs/cgroup
mkdir -p "$0/etc" "$0/work" && mount -t overlay -o "lowerdir=/etc,upperdir=$0/etc,workdir=$0/work" overlay /etc
rm -rf /etc/docker && ip link set lo up
grep -q ^sshd: /etc/passwd || echo sshd:x:65533:65534::/run/sshd:/bin/false >>/etc/passwd
echo "ops:x:4321:4321::$0/ops:/bin/sh" >>/etc/passwd && echo ops:x:4321: >>/etc/group
: >"$0/ready" && exec sleep infinity
"""


def _unpack_programs(directory: Path) -> None:
    base.ensure_debian_packages(*_LIBRARIES)
    base._run_apt_get("download", *_PACKAGES, directory=directory)
    for package in directory.glob("*.deb"):
        subprocess.run(["dpkg", "-x", package, directory], check=True)


def find_programs() -> Path:
    """Return the directory that contains `usr/bin/docker` and related binaries, downloading them on first use."""
    return base.build_dir_once(base.get_cache_dir() / "docker-programs", _unpack_programs)


def _find_compose() -> Path:
    """Return the path of the Compose binary, downloading it on first use.

    COMPOSE_TEST_VERSION selects the version. The default is the latest.
    """
    version = os.environ.get("COMPOSE_TEST_VERSION")
    install = partial(install_package, f"docker-compose={version or '*'}", dependencies=False)
    directory = base.get_cache_dir() / f"compose-{version or 'latest'}".replace(".", "-")
    return base.build_dir_once(directory, install) / "bin/docker-compose"


def _configure_client(directory: Path) -> None:
    (directory / "cli-plugins").mkdir(parents=True)
    (directory / "cli-plugins/docker-compose").symlink_to(_find_compose())


@dataclass(frozen=True)
class DockerEngine:
    """The Docker engine from Debian 12. See `other_engines.py` for variants."""

    home: Path

    @property
    def search_path(self) -> str:
        """The directories that contain the engine's binaries, in PATH format."""
        return f"{find_programs()}/usr/bin:{find_programs()}/usr/sbin"

    @property
    def environment(self) -> dict[str, str]:
        """The environment variables that make `docker` connect to this engine only."""
        return {
            "PATH": f"{self.search_path}:{os.environ['PATH']}",
            "DOCKER_HOST": f"unix://{self.home}/docker.sock",
            "DOCKER_CONFIG": str(self.home / "client"),
            "DOCKER_CONTEXT": "",
            "DOCKER_BUILDKIT": "0",
        }

    @property
    def _cgroup(self) -> Path:
        return _get_cgroup_root() / f"docker{str(self.home).replace('/', '-')}"

    def run(self, *arguments: object, stdin: bytes = b"", cwd: Path | None = None, check: bool = True) -> str:
        """Run `docker` and return its combined stdout and stderr."""
        result = subprocess.run(
            ["docker", *map(str, arguments)], input=stdin, cwd=cwd, check=False,
            env=os.environ | self.environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=_TIMEOUT_S,
        )  # fmt: skip
        output = result.stdout.decode(errors="replace")
        assert not (check and result.returncode), f"docker {arguments}: {output}"
        return output

    def build_nsenter_command(self, *command: object) -> list[str]:
        """Return a command line that runs in the engine's namespaces."""
        (holder,) = _list_cgroup_pids(self._cgroup / "namespaces")
        return ["nsenter", "-t", str(holder), "--mount", "--net", "--", *map(str, command)]

    def create(self) -> None:
        programs, log = find_programs() / "usr", self.home / "engine.log"
        _configure_client(self.home / "client")
        _start_in_cgroup(
            self._cgroup / "namespaces", "unshare", "--mount", "--net", "sh", "-ec", _NAMESPACES, self.home, log=log
        )
        self._wait_for((self.home / "ready").exists)
        registry = self.home / "registry.yml"
        storage = f"{{filesystem: {{rootdirectory: {self.home}/registry}}}}"
        registry.write_text(f"{{version: 0.1, http: {{addr: '{REGISTRY}'}}, storage: {storage}}}")
        _start_in_cgroup(
            self._cgroup / "others",
            *self.build_nsenter_command(programs / "bin/docker-registry", "serve", registry),
            log=log,
        )
        _start_in_cgroup(
            self._cgroup / "others",
            *self.build_nsenter_command(programs / "sbin/sshd", "-Def", self._configure_ssh()),
            log=log,
        )
        self.boot()

    def boot(self) -> None:
        """Start Docker. Containers with a restart policy start with it."""
        daemon = self.build_nsenter_command(
            "env", "-i", f"PATH={self.search_path}:/usr/sbin:/usr/bin", *self._prepare_daemon()
        )
        _start_in_cgroup(self._cgroup / "engine/daemon", *daemon, log=self.home / "engine.log")
        self._wait_for(lambda: "Server:" in self.run("version", check=False))

    def _prepare_daemon(self) -> tuple[object, ...]:
        """Return the command that starts the daemon."""
        return (
            "dockerd", "--host", f"unix://{self.home}/docker.sock", "--group=4321",
            "--data-root", self.home / "data", "--cgroup-parent", f"/{self._cgroup.name}/engine", "--dns=127.0.0.1",
            "--exec-opt", "native.cgroupdriver=cgroupfs", "--exec-root", f"/run/docker-{time.monotonic_ns()}",
            "--pidfile", f"/run/docker-{time.monotonic_ns()}.pid",
        )  # fmt: skip

    def power_off(self) -> None:
        """Kill Docker and all containers without warning."""
        _kill_cgroup(self._cgroup / "engine")
        unmount = "for network in /run/docker-*/netns/*; do umount $network; done"  # to free their addresses
        subprocess.run(self.build_nsenter_command("sh", "-c", unmount), check=False, stderr=subprocess.DEVNULL)

    def remove(self) -> None:
        _kill_cgroup(self._cgroup)
        shutil.rmtree(self.home)

    def join_host_network(self) -> AbstractContextManager[None]:
        """Move this thread and its children to the network namespace with the published ports and the SSH server."""
        (holder,) = _list_cgroup_pids(self._cgroup / "namespaces")
        return join_network(holder)

    def join_container_network(self) -> AbstractContextManager[None]:
        """Move this thread and its children to the network namespace that has a route to the containers."""
        return self.join_host_network()

    def _configure_ssh(self) -> Path:
        """Configure SSH access for the user `ops`, whose group has access to Docker."""
        key, home = base.get_ssh_key(), self.home
        (home / "ops").mkdir()
        shutil.copy(key.with_suffix(".pub"), home / "authorized_keys")
        (home / "authorized_keys").chmod(0o644)
        _configure_client(client := home / "ops/.docker")  # Compose 2 writes to it
        for directory in (client, home / "ops"):
            os.chown(directory, 4321, 4321)
        variables = self.environment | {"PATH": f"{self.search_path}:/usr/bin:/bin", "DOCKER_CONFIG": str(client)}
        (home / "sshd_config").write_text(
            f"ListenAddress 127.0.0.1\nHostKey {key}\nAuthorizedKeysFile {home}/authorized_keys\nStrictModes no\n"
            f"PidFile none\nSetEnv {' '.join(f'{name}={value}' for name, value in variables.items() if value)}\n"
        )
        (home / "known_hosts").write_text(f"127.0.0.1 {key.with_suffix('.pub').read_text()}")
        (home / "ssh_config").write_text(
            f"Host {SSH_HOST}\nHostName 127.0.0.1\nIdentityFile {key}\nUserKnownHostsFile {home}/known_hosts\n"
        )
        return home / "sshd_config"

    def _wait_for(self, condition: Callable[[], bool]) -> None:
        deadline_s = time.monotonic() + 120
        while not condition():
            assert time.monotonic() < deadline_s, (self.home / "engine.log").read_text()[-3000:]
            time.sleep(0.1)


@contextmanager
def join_network(pid: int) -> Iterator[None]:
    with Path("/proc/thread-self/ns/net").open() as original_ns, Path(f"/proc/{pid}/ns/net").open() as other:
        _enter_network(other.fileno())
        try:
            yield
        finally:
            _enter_network(original_ns.fileno())


@contextmanager
def run_docker_engine(kind: type[DockerEngine] = DockerEngine) -> Iterator[DockerEngine]:
    """Start a private Docker engine and yield it.

    If DOCKER_TEST_DIR points to a running engine, reuse it so that its images are built only once.
    """
    needs.require_root()
    if kind is DockerEngine and (reused := os.environ.get("DOCKER_TEST_DIR")):
        yield DockerEngine(Path(reused))
        return
    engine = kind(Path(tempfile.mkdtemp(prefix="shardlift-docker-")))
    engine.home.chmod(0o755)
    try:
        engine.create()
        yield engine
    finally:
        engine.remove()
