"""Cached resources that all racks of test hosts on this machine share: tools, the SSH key and the base system."""

import functools
import hashlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

from shardlift.config.state_dir import create_file_lock

NET = "10.77.0"  # this machine is .1 and hN is .1N; these addresses exist only in a rack's network namespace
HOSTS_MAX = 9

_LOCK_TIMEOUT_S = 3600
# Packages required on this machine. Most machines already have them.
_LOCAL_PACKAGES = [
    "iproute2",
    "openssh-client",
    "perl",
    "libacl1",
    "libip4tc2",
    "libkmod2",
    "libseccomp2",
    "libsystemd-shared",
]
_HOST_PACKAGES = [
    *("systemd-sysv", "dbus", "libpam-systemd", "openssh-server", "sudo", "iproute2", "procps", "openssl"),
    *("python3", "ca-certificates", "gnupg", "dnf", "rpm", "rpm2cpio", "cpio"),
]

# This script provisions a bare system as an operator would provision a server.
_PROVISION_SCRIPT = r"""
set -e
# This machine gives the users of its own clusters the highest free ids of system users. Processes show only the id.
sed -i '/SYS_UID_MAX/d' /etc/login.defs && echo 'SYS_UID_MAX 499' >>/etc/login.defs
for user in ops opw; do  # opw needs the password "secret" for sudo
    useradd --create-home --shell /bin/bash $user
    install -D -o $user -m 600 /root/key.pub /home/$user/.ssh/authorized_keys
    chown $user /home/$user/.ssh
done
echo opw:secret | chpasswd
echo 'ops ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ops
echo 'opw ALL=(ALL) ALL' >/etc/sudoers.d/opw
for i in 1 2 3 4 5 6 7 8 9; do echo "NET.1$i h$i"; done >>/etc/hosts
rm -f /etc/apt/sources.list /etc/apt/sources.list.d/* /etc/ssh/ssh_host_* /etc/resolv.conf
echo 'deb [trusted=yes] file:/srv/share/repo ./' >/etc/apt/sources.list.d/local.list
mkdir -p /etc/yum.repos.d
printf '[local]\nname=local\nbaseurl=file:///srv/share/rpm\ngpgcheck=0\n' >/etc/yum.repos.d/local.repo
# The engines' bootstrap checks may ask for more than this machine allows. So each host reports that it has enough.
echo 262144 >/etc/max_map_count
echo '/etc/max_map_count /proc/sys/vm/max_map_count none bind 0 0' >>/etc/fstab
mkdir /etc/systemd/system.conf.d
mv /root/nofile.so /root/clock.so /usr/local/lib/
printf '[Manager]\nDefaultEnvironment=LD_PRELOAD=/usr/local/lib/nofile.so\n' >/etc/systemd/system.conf.d/nofile.conf
systemctl mask -q apt-daily.timer apt-daily-upgrade.timer e2scrub_all.timer fstrim.timer dpkg-db-backup.timer \
    console-getty.service getty.target systemd-timesyncd.service
rm /root/key.pub
""".replace("NET", NET)

_NOFILE = r"""
#define _GNU_SOURCE
#include <sys/resource.h>
int getrlimit64(__rlimit_resource_t what, struct rlimit64 *limit) {
    int result = prlimit64(0, what, 0, limit);
    if (result == 0 && what == RLIMIT_NOFILE && limit->rlim_max < 65535) limit->rlim_cur = limit->rlim_max = 65535;
    return result;
}
int getrlimit(__rlimit_resource_t what, struct rlimit *limit) {
    return getrlimit64(what, (struct rlimit64 *) limit);
}
"""

# All hosts share one clock. Preloading this library shifts a process's time by the seconds in /etc/clock_offset.
_CLOCK = r"""
#define _GNU_SOURCE
#include <stdio.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>
static long offset;
__attribute__((constructor)) static void read_offset(void) {
    FILE *file = fopen("/etc/clock_offset", "r");
    if (file && fscanf(file, "%ld", &offset) != 1) offset = 0;
    if (file) fclose(file);
}
int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) now->tv_sec += offset;
    return result;
}
int gettimeofday(struct timeval *now, void *zone) {
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    now->tv_sec = exact.tv_sec, now->tv_usec = exact.tv_nsec / 1000;
    return 0;
}
time_t time(time_t *seconds) {
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    if (seconds) *seconds = exact.tv_sec;
    return exact.tv_sec;
}
"""


def get_cache_dir() -> Path:
    """Return the cache directory that all racks on this machine share.

    Root must own it, because the hosts run programs from it.
    """
    path = Path(tempfile.gettempdir()) / "shardlift-test-hosts-0"
    path.mkdir(mode=0o755, exist_ok=True)
    if path.is_symlink() or path.stat().st_uid != 0 or os.geteuid() != 0:
        raise RuntimeError(f"{path} must belong to root, and only root can run test hosts; run this as root")
    return path


def build_cached_dir(name: str, sources: Sequence[Path], make: Callable[[Path], None]) -> Path:
    """Return a cached directory, calling `make` to build it atomically if it does not exist.

    `sources`: the source files that determine its contents. If they change, the directory gets a new name.
    """
    return build_dir_once(get_cache_dir() / f"{name}-{hash_source_files(*sources)}", make)


@functools.cache  # the files might be edited while the tests run
def hash_source_files(*sources: Path) -> str:
    return hashlib.sha256(b"".join(path.read_bytes() for path in sources)).hexdigest()[:12]


def build_dir_once(target: Path, make: Callable[[Path], None]) -> Path:
    """Return the directory, calling `make` to build it if it does not exist. Safe for concurrent processes."""
    with create_file_lock(target.with_suffix(".lock")).acquire(timeout=_LOCK_TIMEOUT_S):
        if not target.exists():
            staging = target.with_suffix(".making")
            shutil.rmtree(staging, ignore_errors=True)
            staging.mkdir()
            make(staging)
            staging.rename(target)
    return target


def get_tools_dir() -> Path:
    """Return the directory that contains systemd-nspawn and mmdebstrap.

    They are unpacked instead of installed, because apt would also upgrade systemd.
    """
    return build_cached_dir("tools", [Path(__file__)], _unpack_tools) / "usr"


def ensure_debian_packages(*packages: str) -> None:
    """Install Debian packages on this machine, unless they are already installed."""
    arguments = ["dpkg-query", "-W", "-f", "${db:Status-Status}\n", *packages]
    if subprocess.run(arguments, capture_output=True, text=True, check=False).stdout.split() != ["installed"] * len(
        packages
    ):
        _run_apt_get("-y", "--no-upgrade", "--no-install-recommends", "install", *packages)


def _run_apt_get(*arguments: str, directory: Path | None = None) -> None:
    """Run apt-get. Updating the package lists is slow, so do that only if the first attempt fails."""
    command = ["apt-get", "-qq", "-o", "APT::Sandbox::User=root", *arguments]
    quiet = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, "cwd": directory}
    if subprocess.run(command, **quiet, stderr=subprocess.DEVNULL, check=False).returncode != 0:  # type: ignore[call-overload]
        subprocess.run(["apt-get", "-qq", "update"], check=True)
        subprocess.run(command, **quiet, check=True)  # type: ignore[call-overload]


def _unpack_tools(directory: Path) -> None:
    ensure_debian_packages(*_LOCAL_PACKAGES)
    _run_apt_get("download", "systemd-container", "mmdebstrap", directory=directory)
    for package in directory.glob("*.deb"):
        subprocess.run(["dpkg", "-x", package, directory], check=True)


def get_ssh_key() -> Path:
    """Return the path of the private SSH key that all hosts accept."""
    return build_cached_dir("key", [Path(__file__)], _generate_ssh_key) / "key"


def _generate_ssh_key(directory: Path) -> None:
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "hosts", "-f", directory / "key"], check=True)


def get_base_system() -> Path:
    """Return the root directory of the hosts' base system, building it on first use."""
    return build_cached_dir("base", [Path(__file__)], _build_base_system) / "system"


def _build_base_system(directory: Path) -> None:
    """Build the base system from this machine's package sources."""
    script, log = directory / "furnish", directory.with_suffix(".log")
    libraries = {directory / "nofile.so": _NOFILE, directory / "clock.so": _CLOCK}
    for file, source in libraries.items():
        subprocess.run(["cc", "-shared", "-fPIC", "-O2", "-o", file, "-xc", "-"], input=source, text=True, check=True)
    shutil.copy(get_ssh_key().with_suffix(".pub"), directory)
    script.write_text(_PROVISION_SCRIPT)
    apt = Path("/etc/apt")
    sources = [path for path in (apt / "sources.list", *apt.glob("sources.list.d/debian*")) if path.is_file()]
    for name in ("below", "work", "root", "made"):
        (directory / name).mkdir()
    # This mount ignores fsync, which dpkg calls for each file. After a crash, the whole system is rebuilt.
    mount = "mount -t overlay -o lowerdir=below,upperdir=made,workdir=work,volatile overlay root && mkdir root/system"
    # The mounts are in a private namespace, so /proc and /dev never stay mounted in the directory, even after a crash.
    command = [
        *("unshare", "--mount", "sh", "-c", f'{mount} && exec "$@"', "sh", "mmdebstrap", "--mode=root"),
        *("--variant=minbase", f"--include={','.join(_HOST_PACKAGES)}"),
        f"--hook-dir={get_tools_dir()}/share/mmdebstrap/hooks/merged-usr",  # avoids installing all of Perl on each host
        f"--customize-hook=copy-in {' '.join(map(str, (directory / 'key.pub', *libraries)))} /root",
        f'--customize-hook=chroot "$1" sh <{script}',
        *("bookworm", str(directory / "root/system"), *map(str, sources)),
    ]
    environment = {**os.environ, "PATH": f"{get_tools_dir()}/bin:{os.environ['PATH']}", "TMPDIR": str(directory)}
    with log.open("wb") as out:
        result = subprocess.run(command, cwd=directory, env=environment, stdout=out, stderr=out, check=False)
    if result.returncode != 0:
        raise RuntimeError(f"mmdebstrap could not make the base system; read {log}")
    (directory / "made/system").rename(directory / "system")
    shutil.rmtree(directory / "work")
