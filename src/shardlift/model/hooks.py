"""The traffic hook of a cluster: how its load balancer stops sending clients to a node before the node stops."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from urllib.parse import urlsplit

from shardlift.model.cluster import InstanceType, Node
from shardlift.model.values import Choice

PLACEHOLDERS = ("node", "address", "port", "action")
_PLACEHOLDER = re.compile(rf"{{({'|'.join(PLACEHOLDERS)})}}")


class HookKind(Choice):
    """What the hook calls."""

    COMMAND = "command"
    HTTP = "http"
    HAPROXY = "haproxy"


class TrafficAction(StrEnum):
    """What the hook must do with a node. The placeholder `{action}` has this value."""

    REMOVE = "remove"
    RETURN = "return"


class Leftovers(Choice):
    """What the task does if requests are still in flight after the time limit."""

    FAIL = "fail"
    GO_ON = "go-on"


# Clients do not use dedicated masters, so load balancers do not know them.
USUAL_TYPES = (InstanceType.ESS, InstanceType.COLD, InstanceType.CLIENT)


@dataclass(frozen=True, slots=True)
class TrafficHook:
    """What to call, for which types of nodes, and how long to wait.

    `timeout_s` limits one call, `in_flight_timeout_s` the wait for the requests that the node still works on.
    A command uses `argv`; HTTP uses `url`, `method` and `headers`; HAProxy uses `socket` (an absolute path, or
    HOST:PORT) and `backends`. The URL and the headers may contain secrets, so `repr` and `document` omit them.
    """

    kind: HookKind
    types: tuple[InstanceType, ...] = USUAL_TYPES
    timeout_s: float = 10.0
    in_flight_timeout_s: float = 60.0
    leftovers: Leftovers = Leftovers.FAIL
    argv: tuple[str, ...] = ()
    url: str = field(default="", repr=False)
    method: str = "POST"
    headers: tuple[tuple[str, str], ...] = field(default=(), repr=False)
    socket: str = ""
    backends: tuple[str, ...] = ()

    def leads_to(self, node: Node) -> bool:
        """Return whether the load balancer sends clients to nodes of this type."""
        return node.instance_type in self.types

    @property
    def target(self) -> str:
        """Return what the hook calls, without secrets."""
        if self.kind is HookKind.COMMAND:
            return " ".join(self.argv)
        if self.kind is HookKind.HAPROXY:
            return f"{self.socket}, backend {', '.join(self.backends)}"
        parts = urlsplit(self.url)
        return f"{self.method} {parts.scheme}://{parts.netloc.rpartition('@')[2].lower()}/..."

    def document(self) -> dict[str, object]:
        """Return the hook as JSON-ready data without secrets: only host and port of a URL, only names of headers."""
        own: dict[HookKind, dict[str, object]] = {
            HookKind.COMMAND: {"command": list(self.argv)},
            HookKind.HTTP: {"url": self.target, "headers": [name for name, _ in self.headers]},
            HookKind.HAPROXY: {"socket": self.socket, "backends": list(self.backends)},
        }
        return {
            "kind": str(self.kind),
            **own[self.kind],
            "types": [str(one) for one in self.types],
            "timeout_s": self.timeout_s,
            "in_flight_timeout_s": self.in_flight_timeout_s,
            "leftovers": str(self.leftovers),
        }


def values_of(node: Node, action: TrafficAction) -> dict[str, str]:
    """Return the value of each placeholder."""
    return {"node": node.name, "address": node.address, "port": str(node.http_port), "action": str(action)}


def filled(template: str, values: dict[str, str], encode: Callable[[str], str] = str) -> str:
    """Return the template with its placeholders replaced. A placeholder inside a value stays as it is."""
    return _PLACEHOLDER.sub(lambda found: encode(values[found[1]]), template)
