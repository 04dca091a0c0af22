"""Helpers that hold the dpkg or rpm lock on a host, like a package manager that is waiting at a prompt."""

import shlex
from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.real_hosts.rack import Rack

LOCK_UNIT = "package-lock.service"

_FILES = {"deb": "/var/lib/dpkg/lock-frontend", "rpm": "$(sudo rpm --eval '%{_rpmlock_path}')"}
_FAST_CLOCK = "seq 60 60 36000 | xargs -I N sh -c 'echo N >/etc/clock_offset; sleep 0.5'"
_HOLDER = b"""\
#!/usr/bin/python3
import fcntl, os, signal, subprocess, sys
fcntl.lockf(os.open(sys.argv[1], os.O_RDWR | os.O_CREAT), fcntl.LOCK_EX)
subprocess.run(["systemd-notify", "--ready"])
signal.pause()
"""


def install_lock_unit(rack: Rack, host: str, kind: str) -> None:
    """Install a systemd unit that holds the package manager's lock while it is active."""
    program = "/usr/local/bin/hold-lock"
    unit = f"[Service]\nType=notify\nNotifyAccess=all\nExecStart={program} {_FILES[kind]}"
    rack.run(host, f"sudo install /dev/stdin {program}", _HOLDER)
    rack.run(host, f'echo "{unit}" | sudo tee /etc/systemd/system/{LOCK_UNIT}')


@contextmanager
def hold_package_lock(rack: Rack, host: str, kind: str) -> Iterator[None]:
    """Hold the package manager's lock. The host's clock runs fast, so the agent's two-minute wait takes seconds."""
    install_lock_unit(rack, host, kind)
    rack.set_clock_offset(host, 0)
    rack.run(host, f"sudo systemctl start {LOCK_UNIT}")
    rack.run(host, f"sudo systemd-run --collect --unit fast-clock sh -c {shlex.quote(_FAST_CLOCK)}")
    yield
    rack.run(host, f"sudo systemctl stop {LOCK_UNIT} fast-clock")
    rack.set_clock_offset(host, 0)
