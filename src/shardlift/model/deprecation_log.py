"""What a node's deprecation log shows about the requests of its clients."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import datetime

OWN_CLIENT = "shardlift"
"""The `X-Opaque-Id` header of Shardlift's requests."""
_CLIENTS_MAX = 3


@dataclass(frozen=True, slots=True)
class DeprecatedUse:
    """A distinct log message, without request bodies and secrets.

    `logged_at`: the time of its last entry. Unless `has_time_zone` is set, that is the node's local time, read as UTC.
    `clients`: the most recent clients that identified themselves.
    """

    message: str
    logged_at: datetime
    has_time_zone: bool = True
    clients: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class DeprecationLog:
    """The recent part of a node's log.

    `level`: the log level according to log4j2.properties, or an empty string. Settings can override it.
    `problem`: why `uses` may be incomplete, or an empty string. `remedy` belongs to it.
    """

    uses: tuple[DeprecatedUse, ...] = ()
    level: str = ""
    problem: str = ""
    remedy: str = ""


def merge_uses(uses: Iterable[DeprecatedUse]) -> tuple[DeprecatedUse, ...]:
    """Return one item for each distinct message, the most recent first."""
    merged: dict[str, DeprecatedUse] = {}
    for use in sorted(uses, key=lambda use: use.logged_at, reverse=True):
        latest = merged.setdefault(use.message, use)
        clients = tuple(dict.fromkeys((*latest.clients, *use.clients)))
        merged[use.message] = replace(latest, clients=clients[:_CLIENTS_MAX])
    return tuple(merged.values())
