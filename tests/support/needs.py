"""Test prerequisites outside .venv, with a check and an installation command for each.

A test, fixture or helper calls `needs.require_chromium()`, which returns the program's path.
`pytest.mark.needs("root", "git")` runs the same check for a test or a module. If a prerequisite is missing, the test is
skipped, or fails if the environment has CI=true.

`python -m tests.support.needs git chromium` prints the missing Debian packages, for tools/programs.
"""

import ctypes
import os
import shutil
import socket
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from shardlift.hosts.local.jvm import Jvm

# Debian installs server programs outside an ordinary user's PATH.
_PATH = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin:/usr/local/go/bin"
_INSTALL = "sudo apt-get install --no-install-recommends"


def _skip_or_fail(name: str, command: str) -> None:
    """Skip the current test, or fail it if CI=true."""
    __tracebackhide__ = True
    reason = f"needs {name}: {command}"
    if os.environ.get("CI") == "true":
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)


@dataclass(frozen=True)
class RequiredProgram:
    """A program or library that some tests require. `find` returns its path, or None if it is missing."""

    name: str
    packages: str
    find: Callable[[], str | None]

    def __call__(self) -> str:
        __tracebackhide__ = True
        path = self.find()
        if path is None:
            _skip_or_fail(self.name, f"{_INSTALL} {self.packages}")
        return str(path)


def _make_path_finder(*names: str) -> Callable[[], str | None]:
    return lambda: next(filter(None, (shutil.which(name, path=_PATH) for name in names)), None)


def _find_postgresql() -> str | None:
    """Return the path of the newest PostgreSQL server. Debian does not install it on the PATH."""
    candidates = Path("/usr/lib/postgresql").glob("*/bin/postgres")
    newest = max(candidates, key=lambda path: float(path.parent.parent.name), default=None)
    return _make_path_finder("postgres")() if newest is None else str(newest)


def _find_libatomic() -> str | None:
    try:
        return ctypes.CDLL("libatomic.so.1")._name
    except OSError:
        return None


curl = RequiredProgram("curl", "curl", _make_path_finder("curl"))
git = RequiredProgram("Git", "git", _make_path_finder("git"))
go = RequiredProgram("Go", "golang-go", _make_path_finder("go"))
shellcheck = RequiredProgram("ShellCheck", "shellcheck", _make_path_finder("shellcheck"))
haproxy = RequiredProgram("HAProxy", "haproxy", _make_path_finder("haproxy"))
libatomic = RequiredProgram("libatomic for Playwright", "libatomic1", _find_libatomic)
node = RequiredProgram("Node.js", "nodejs npm", lambda: _make_path_finder("npm")() and _make_path_finder("node")())
openssl = RequiredProgram("OpenSSL", "openssl", _make_path_finder("openssl"))
postgresql = RequiredProgram("PostgreSQL", "postgresql", _find_postgresql)
slapd = RequiredProgram("OpenLDAP's server", "slapd", _make_path_finder("slapd"))
ssh = RequiredProgram("OpenSSH's client", "openssh-client", _make_path_finder("ssh-agent"))
_browser = RequiredProgram(
    "Chromium", "chromium fonts-dejavu-core", _make_path_finder("chromium", "chromium-browser", "google-chrome")
)


def require_chromium() -> str:
    """Return the path of the browser that Playwright controls."""
    __tracebackhide__ = True
    libatomic()
    return _browser()


def require_micromamba() -> str:
    """Return the path of micromamba, which installs OpenSearch modules and full JDKs from conda-forge."""
    __tracebackhide__ = True
    if (path := _make_path_finder("micromamba")()) is None:
        _skip_or_fail("micromamba", "install it from its releases, into a directory of PATH")
    return str(path)


def require_root() -> None:
    __tracebackhide__ = True
    if os.geteuid() != 0:
        _skip_or_fail("root", "run it as root, in a checkout of root's own")


def require_ipv6() -> None:
    __tracebackhide__ = True
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        _skip_or_fail("IPv6 on loopback", "sudo sysctl net.ipv6.conf.lo.disable_ipv6=0")


def require_mount_namespace() -> tuple[str, ...]:
    """Return the prefix that runs a command as root in a private mount namespace.

    The kernel denies this to an ordinary user in a chroot. Most containers and some AppArmor policies deny it too.
    """
    __tracebackhide__ = True
    prefix = ("unshare", "--mount", *(["--map-root-user"] if os.geteuid() else []))
    if subprocess.run((*prefix, "true"), capture_output=True, check=False).returncode:
        _skip_or_fail("a mount namespace", "run it as root, with CAP_SYS_ADMIN")
    return prefix


def require_java(reference: str) -> Jvm:
    """Return a JVM that can run the image. The virtual environment provides Java 21 without development modules."""
    __tracebackhide__ = True
    from shardlift.config.settings import load_settings  # noqa: PLC0415
    from shardlift.errors import DriverError  # noqa: PLC0415  (most runs need none of this)
    from shardlift.hosts.local.jvm import discover_jvms, select_jvm  # noqa: PLC0415
    from shardlift.images.catalog import ImageCatalog  # noqa: PLC0415
    from tests.support.engine.cluster import get_shared_images_dir  # noqa: PLC0415

    image = ImageCatalog(get_shared_images_dir()).find(reference)
    try:
        return select_jvm(image, discover_jvms(load_settings()))
    except DriverError as error:
        _skip_or_fail(f"a Java for {reference}", str(error.remedy))
        raise


_PROGRAMS = {
    "go": (go,),
    "node": (node,),
    "chromium": (libatomic, _browser),
    "curl": (curl,),
    "git": (git,),
    "haproxy": (haproxy,),
    "shellcheck": (shellcheck,),
    "openssl": (openssl,),
    "postgresql": (postgresql,),
    "slapd": (slapd,),
    "ssh": (ssh,),
}


# ---- pytest plugin hooks ----


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "needs(names): skipped without these programs or rights (tests/support/needs.py)"
    )


def pytest_runtest_setup(item: pytest.Item) -> None:
    __tracebackhide__ = True
    for marker in item.iter_markers("needs"):
        for name in marker.args:
            for need in (require_root,) if name == "root" else _PROGRAMS[name]:
                need()


@pytest.hookimpl(wrapper=True, tryfirst=True)  # print after pytest's own summary
def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> Iterator[None]:
    """List the missing prerequisites, each with the number of skipped tests and its installation command."""
    yield
    reasons = (str(report.longrepr[2]) for report in terminalreporter.stats.get("skipped", ()))
    counts = Counter(reason.removeprefix("Skipped: ") for reason in reasons)
    lines = [f"  {count} x {reason}" for reason, count in counts.items() if reason.startswith("needs ")]
    if lines:
        terminalreporter.write_line("These tests did not run here:")
        terminalreporter.write_line("\n".join(lines))


if __name__ == "__main__":
    wanted = [program for name in sys.argv[1:] for program in _PROGRAMS[name]]
    print(*(program.packages for program in wanted if program.find() is None))
