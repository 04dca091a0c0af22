"""Variants of the private Docker engine: Docker 28 with each image store, rootless Docker, and Podman."""

import os
import shlex
import subprocess
import tempfile
from contextlib import AbstractContextManager
from pathlib import Path

from tests.support.compose.docker_engine import DockerEngine, join_network
from tests.support.compose.projects import OWNER
from tests.support.conda import install_package
from tests.support.real_hosts import base

# These programs run with Debian 12's libraries. A newer runc does not.
_NEWER_PACKAGES = {"forky": ("docker.io", "docker-cli"), "trixie": ("containerd", "rootlesskit")}
# Everything that this script changes is private to the engine's mount namespace.
_ALLOW_ROOTLESS = """
echo ops:100000:65536 | tee /etc/subuid >/etc/subgid
mount -t tmpfs tmpfs /dev/net && mknod -m 666 /dev/net/tun c 10 200
install -D -m 4755 -t /run/setuid "$0/usr/bin/newuidmap" "$0/usr/bin/newgidmap"
"""
_ISOLATE_PODMAN = """
mkdir /run/lib /run/work && mount -t overlay -o lowerdir=/var/lib,upperdir=/run/lib,workdir=/run/work overlay /var/lib
mount -t tmpfs tmpfs /dev/shm && exec "$@"
"""


def _unpack_docker_28(directory: Path) -> None:
    base.ensure_debian_packages("libslirp0", "libsubid4")
    base._run_apt_get("download", "slirp4netns", "uidmap", directory=directory)
    for suite, packages in _NEWER_PACKAGES.items():
        _download_packages(suite, packages, directory)
    _extract_packages(directory)


def _unpack_podman(directory: Path) -> None:
    install_package("podman", directory)
    base._run_apt_get("download", "podman-docker", directory=directory)
    _extract_packages(directory)


def _download_packages(suite: str, packages: tuple[str, ...], directory: Path) -> None:
    """Download from another Debian suite, without changing this machine's sources or package lists."""
    query = ["apt-get", "indextargets", "--no-release-info", "--format", "$(REPO_URI)", "Release: bookworm"]
    mirror = subprocess.check_output(query, text=True).split()[0]
    with tempfile.TemporaryDirectory() as state:
        Path(state, "lists").mkdir()
        Path(state, "sources.list").write_text(f"deb [target=Packages] {mirror} {suite} main\n")
        options = (
            f"-oDir::Etc::SourceList={state}/sources.list", "-oDir::Etc::SourceParts=-",
            f"-oDir::State::Lists={state}/lists", f"-oDir::Cache={state}",
        )  # fmt: skip
        base._run_apt_get(*options, "--error-on=any", "update")
        base._run_apt_get(*options, "download", *packages, directory=directory)


def _extract_packages(directory: Path) -> None:
    for package in directory.glob("*.deb"):
        subprocess.run(["dpkg", "-x", package, directory], check=True)
        package.unlink()
    for program in directory.glob("usr/bin/*"):
        if not program.is_symlink():
            program.chmod(0o755)  # no setuid programs in the shared cache


def _find_docker_28() -> Path:
    return base.build_dir_once(base.get_cache_dir() / "docker-28-programs", _unpack_docker_28)


def _find_podman() -> Path:
    return base.build_dir_once(base.get_cache_dir() / "podman-programs", _unpack_podman)


class Docker28(DockerEngine):
    """Docker from Debian's testing suite, with the classic image store."""

    _storage = "--feature=containerd-snapshotter=false"

    @property
    def search_path(self) -> str:
        return f"{_find_docker_28()}/usr/bin:{_find_docker_28()}/usr/sbin:{super().search_path}"

    def _prepare_daemon(self) -> tuple[object, ...]:
        return *super()._prepare_daemon(), self._storage


class ContainerdStore(Docker28):
    _storage = "--feature=containerd-snapshotter=true"

    def delete_blob(self, digest: str) -> None:
        """Delete a layer's blob and keep only its unpacked form.

        A pull has the same result if another image has already unpacked the layer.
        """
        script = '"$0" --address /run/docker-*/containerd/containerd.sock --namespace moby content delete "$1"'
        subprocess.run(
            self.build_nsenter_command("sh", "-c", script, _find_docker_28() / "usr/bin/ctr", digest), check=True
        )


class RootlessWithoutCgroup(Docker28):
    """Rootless Docker, run by the user `ops`, who cannot create control groups."""

    @property
    def search_path(self) -> str:
        return f"/run/setuid:{super().search_path}"

    def join_container_network(self) -> AbstractContextManager[None]:
        return join_network(int((self.home / "ops/run/child_pid").read_text()))

    def _prepare_daemon(self) -> tuple[object, ...]:
        home = self.home / "ops"
        subprocess.run(self.build_nsenter_command("sh", "-ec", _ALLOW_ROOTLESS, _find_docker_28()), check=True)
        (self.home / "docker.sock").symlink_to(home / "docker.sock")
        return (
            f"HOME={home}", f"XDG_RUNTIME_DIR={home}", "setpriv", f"--reuid={OWNER}", f"--regid={OWNER}",
            "--clear-groups", "rootlesskit", f"--state-dir={home}/run", "--net=slirp4netns", "--disable-host-loopback",
            "--port-driver=builtin", "--copy-up=/etc", "--copy-up=/run", "--propagation=rslave",
            "dockerd", f"--host=unix://{home}/docker.sock", "--dns=127.0.0.1", self._storage,
        )  # fmt: skip


class RootlessDocker(RootlessWithoutCgroup):
    """Rootless Docker whose user owns a control group, as if systemd had delegated one."""

    def _prepare_daemon(self) -> tuple[object, ...]:
        group = self._cgroup / "engine"
        (group / "daemon").mkdir(parents=True)
        for path in (group, *group.rglob("*")):
            os.chown(path, OWNER, OWNER)
        return *super()._prepare_daemon(), f"--cgroup-parent=/{self._cgroup.name}/engine"


class Podman(Docker28):
    """Podman's API service, accessed through the Docker client."""

    def install_shim(self) -> Path:
        """Install the `docker` shim from the podman-docker package for this Podman, and return its directory."""
        shim = self.home / "shim/docker"
        shim.parent.mkdir(exist_ok=True)
        text = (_find_podman() / "usr/bin/docker").read_text()
        assert "exec /usr/bin/podman" in text
        shim.write_text(text.replace("/usr/bin/podman", shlex.join(self.build_nsenter_command(*self._build_command()))))
        shim.chmod(0o755)
        return shim.parent

    def _prepare_daemon(self) -> tuple[object, ...]:
        (self.home / "containers.conf").write_text(
            f'[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "none"\n'
            f'helper_binaries_dir = ["{_find_podman()}/lib/podman", "{_find_podman()}/bin"]\n'
        )
        service = "system", "service", "--time=0", f"unix://{self.home}/docker.sock"
        return "sh", "-ec", _ISOLATE_PODMAN, "sh", *self._build_command(), *service

    def _build_command(self) -> tuple[str, ...]:
        path = f"PATH={self.search_path}:{_find_podman()}/bin:/usr/sbin:/usr/bin"  # with Debian's runc
        variables = path, f"HOME={self.home}", f"CONTAINERS_CONF={self.home}/containers.conf"
        return (
            "env",
            "-i",
            *variables,
            "podman",
            "--storage-driver=vfs",
            f"--root={self.home}/data",
            "--runroot=/run/podman",
        )
