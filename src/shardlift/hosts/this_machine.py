"""Identifies this machine, and its network addresses."""

import hashlib
import socket
from contextlib import suppress
from pathlib import Path


def read_machine_id() -> str:
    """Return a hash that identifies this machine.

    It is derived from systemd's machine ID, or from the host name if there is no such ID. The ID is hashed because its
    raw value must not be exposed.
    """
    identity = ""
    with suppress(OSError):
        identity = Path("/etc/machine-id").read_text("utf-8", "replace").strip()
    return hashlib.sha256(f"shardlift {identity or socket.gethostname()}".encode()).hexdigest()[:32]


def is_local_address(host: str) -> bool:
    """Return whether this name or address belongs to this machine. Sends no packet."""
    with suppress(OSError, UnicodeError):
        for family, kind, _, _, address in socket.getaddrinfo(host, 9, type=socket.SOCK_DGRAM):
            with suppress(OSError), socket.socket(family, kind) as probe:
                probe.connect(address)  # the route to a local address has that address as its source
                source = probe.getsockname()[0]
                if source in {address[0], "127.0.0.1"}:
                    return True
    return False
