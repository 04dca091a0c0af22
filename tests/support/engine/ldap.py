"""A real LDAP server on loopback, with one user whose group is listed in `memberOf`."""

import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support import needs

BASE = "dc=example,dc=org"
BIND_DN, BIND_PASSWORD = f"cn=manager,{BASE}", "Directory-horse-4"
USER = ("alice", "Reading-horse-1")
GROUP = "readers"
_START_TIMEOUT_S = 60
_CONFIG = f"""\
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
modulepath /usr/lib/ldap
moduleload back_mdb
moduleload memberof
database mdb
suffix {BASE}
rootdn {BIND_DN}
rootpw {BIND_PASSWORD}
directory .
"""
_ENTRIES = f"""\
dn: {BASE}
objectClass: domain
dc: example

dn: cn={USER[0]},{BASE}
objectClass: person
cn: {USER[0]}
sn: {USER[0]}
userPassword: {USER[1]}
memberOf: cn={GROUP},{BASE}

dn: cn={GROUP},{BASE}
objectClass: groupOfNames
cn: {GROUP}
member: cn={USER[0]},{BASE}
"""


@contextmanager
def run_ldap_server(directory: Path) -> Iterator[str]:
    """Run slapd with its files in a new directory, and yield its `host:port`."""
    slapd = needs.slapd()
    directory.mkdir()
    (directory / "slapd.conf").write_text(_CONFIG)
    subprocess.run([slapd, "-T", "add", "-f", "slapd.conf"], input=_ENTRIES, text=True, cwd=directory, check=True)
    with socket.create_server(("127.0.0.1", 0)) as unused:
        host, port = unused.getsockname()
    command = [slapd, "-d", "0", "-f", "slapd.conf", "-h", f"ldap://{host}:{port}"]
    with subprocess.Popen(command, cwd=directory) as process:
        try:
            _wait_until_listening(process, host, port)
            yield f"{host}:{port}"
        finally:
            process.kill()


def _wait_until_listening(process: subprocess.Popen[bytes], host: str, port: int) -> None:
    deadline_s = time.monotonic() + _START_TIMEOUT_S
    while process.poll() is None and time.monotonic() < deadline_s:
        with suppress(ConnectionRefusedError), socket.create_connection((host, port)):
            return
        time.sleep(0.1)
    raise AssertionError("slapd did not start")
