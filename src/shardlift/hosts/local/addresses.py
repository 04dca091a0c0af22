"""Addresses for local nodes. Each gets its own address in 127/8, or its own ports where only 127.0.0.1 exists."""

import errno
import hashlib
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from shardlift.errors import DriverError

HTTP_PORT = 9200
TRANSPORT_PORT = 9300
_TRIES_MAX = 5000

Endpoint = tuple[str, int, int]
"""Address, HTTP port, transport port."""


def allocate_endpoints(home: Path, count: int, taken: frozenset[str]) -> tuple[Endpoint, ...]:
    """Return `count` free endpoints. Raises DriverError if too few are free.

    `taken`: the address or `address:port` of every existing node, including stopped ones.

    The first candidate is derived from the state directory's path, so two state directories on one machine rarely
    collide. Each address is tested by binding both ports.
    """
    endpoints: list[Endpoint] = []
    for address in _generate_candidates(home):
        if len(endpoints) == count:
            return tuple(endpoints)
        if address in taken:
            continue
        free = _can_bind(address)
        if free is None:
            return _allocate_localhost_ports(count, taken)
        if free:
            endpoints.append((address, HTTP_PORT, TRANSPORT_PORT))
    raise DriverError(
        f"only {len(endpoints)} of {count} addresses in 127/8 are free",
        remedy="delete clusters that you no longer need",
    )


def _generate_candidates(state_dir: Path) -> Iterator[str]:
    seed = hashlib.sha256(str(state_dir.resolve()).encode()).digest()
    second = 1 + seed[0] % 254
    start = int.from_bytes(seed[1:3])
    for step in range(_TRIES_MAX):
        third, fourth = divmod((start + step) % 65_536, 256)
        if fourth not in (0, 255):
            yield f"127.{second}.{third}.{fourth}"


def _can_bind(address: str) -> bool | None:
    """Return whether both ports of the address are free. None if the machine has no such address."""
    with ExitStack() as stack:
        for port in (HTTP_PORT, TRANSPORT_PORT):
            probe = stack.enter_context(socket.socket())
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((address, port))
            except OSError as error:
                return None if error.errno == errno.EADDRNOTAVAIL else False
    return True


def _allocate_localhost_ports(count: int, taken: frozenset[str]) -> tuple[Endpoint, ...]:
    """Allocate free ports on 127.0.0.1.

    Each probe socket stays open until all ports are chosen, so that the kernel cannot assign a port twice.
    """
    ports: list[int] = []
    with ExitStack() as stack:
        for _ in range(_TRIES_MAX):
            if len(ports) == 2 * count:
                break
            probe = stack.enter_context(socket.socket())
            probe.bind(("127.0.0.1", 0))
            port = int(probe.getsockname()[1])
            if f"127.0.0.1:{port}" not in taken:
                ports.append(port)
    return tuple(("127.0.0.1", http, transport) for http, transport in zip(ports[::2], ports[1::2], strict=True))
