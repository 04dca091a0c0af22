"""Additional operating systems for the test hosts, built by upgrading a copy of the Debian 12 base system."""

import shutil
import subprocess
from functools import partial
from pathlib import Path

from tests.support.real_hosts import base

_SOURCES = [Path(__file__), Path(base.__file__)]
_TIMEOUT_S = 3600

# The overlay ignores fsync, which dpkg calls for each file. The mounts end with their namespace, even after a crash.
_ENTER = """
mount -t overlay -o lowerdir=empty,upperdir=system,workdir=work,volatile overlay root
mount -t proc proc root/proc
mount --rbind /dev root/dev
mount --bind -o ro /etc/hosts root/etc/hosts
cp /etc/resolv.conf root/etc/
chroot root sh -ec "$1"
rm root/etc/resolv.conf
"""
_BEFORE = r"""
export DEBIAN_FRONTEND=noninteractive LC_ALL=C TMPDIR=/tmp
echo "deb {mirror} trixie main" >/etc/apt/sources.list
printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
apt="apt-get -qy --no-install-recommends -o Dir::Etc::SourceParts=- -o Dpkg::Options::=--force-confold"
$apt -o Acquire::Languages=none --error-on=any update
"""
_AFTER = """
apt-get clean
rm -r /etc/apt/sources.list /usr/sbin/policy-rc.d /var/lib/apt/lists/*
"""
_UPGRADE = "$apt --autoremove --purge full-upgrade"
# Ubuntu 26.04 keeps these five programs from GNU coreutils.
_USE_RUST_TOOLS = """
$apt install rust-coreutils sudo-rs
for path in $(dpkg -L coreutils | grep -E '^/usr/s?bin/' | grep -vE '/(cp|df|mv|rm|true)$'); do
    replacement=/usr/lib/cargo/bin/coreutils/${path##*/}
    test ! -e "$replacement" || ln -sf "$replacement" "$path"
done
ln -sf /usr/lib/cargo/bin/sudo /usr/bin/sudo
ln -sf /usr/lib/cargo/bin/visudo /usr/sbin/visudo
chmod u+s /usr/bin/sudo
"""


def build_debian_13() -> Path:
    """Return the root directory of Debian 13."""
    return (
        base.build_cached_dir("debian-13", _SOURCES, partial(_derive_system, base.get_base_system(), _UPGRADE))
        / "system"
    )


def build_uutils_system() -> Path:
    """Return the root directory of a Debian 13 system that uses uutils and sudo-rs."""
    derive = partial(_derive_system, build_debian_13(), _USE_RUST_TOOLS)
    return base.build_cached_dir("uutils", _SOURCES, derive) / "system"


def _find_mirror() -> str:
    """Return the Debian mirror that this machine uses."""
    query = ["apt-get", "indextargets", "--no-release-info", "--format", "$(REPO_URI)", "Release: bookworm"]
    return subprocess.check_output(query, text=True).split()[0]


def _derive_system(parent: Path, script: str, directory: Path) -> None:
    """Copy a system into `directory` and run a script inside it, where `$apt` installs from Debian 13."""
    subprocess.run(["cp", "-a", parent, directory / "system"], check=True)
    for name in ("empty", "work", "root"):
        (directory / name).mkdir()
    script = _BEFORE.format(mirror=_find_mirror()) + script + _AFTER
    command = ["unshare", "--mount", "--pid", "--kill-child", "sh", "-ec", _ENTER, "sh", script]
    log = directory.with_suffix(".log")
    with log.open("wb") as out:
        result = subprocess.run(
            command, cwd=directory, stdin=subprocess.DEVNULL, stdout=out, stderr=out, timeout=_TIMEOUT_S, check=False
        )
    if result.returncode != 0:
        raise RuntimeError(f"cannot install from Debian 13; read {log}")
    shutil.rmtree(directory / "work")
