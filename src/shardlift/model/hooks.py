"""Traffic hooks, which remove a node from its load balancer before the node stops."""

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from urllib.parse import urlsplit

from shardlift.model.cluster import InstanceType, Node
from shardlift.model.secret_arguments import hide_arguments
from shardlift.model.values import Choice

PLACEHOLDERS = ("node", "address", "port", "action")
_PLACEHOLDER = re.compile(rf"{{({'|'.join(PLACEHOLDERS)})}}")


class HookKind(Choice):
    """The mechanism that a traffic hook uses."""

    COMMAND = "command"
    HTTP = "http"
    HAPROXY = "haproxy"


class TrafficAction(StrEnum):
    """The action that a traffic hook performs on a node, passed as the `{action}` placeholder."""

    REMOVE = "remove"
    RETURN = "return"


class Leftovers(Choice):
    """The action that a task takes if a node still has in-flight requests after the timeout."""

    FAIL = "fail"
    GO_ON = "go-on"


# Dedicated masters serve no clients, so they are not behind load balancers.
DEFAULT_HOOK_TYPES = (InstanceType.ESS, InstanceType.COLD, InstanceType.CLIENT)


@dataclass(frozen=True, slots=True)
class TrafficHook:
    """The configuration of a traffic hook: its target, node types and timeouts.

    `timeout_s` applies to one hook call, and `in_flight_timeout_s` to the wait for the node's in-flight requests. A
    command uses `argv`; HTTP uses `url`, `method` and `headers`; HAProxy uses `socket` (an absolute path, or HOST:PORT)
    and `backends`. The arguments, URL and headers may contain secrets, so `repr` and `to_redacted_dict` omit them.
    """

    kind: HookKind
    types: tuple[InstanceType, ...] = DEFAULT_HOOK_TYPES
    timeout_s: float = 10.0
    in_flight_timeout_s: float = 60.0
    leftovers: Leftovers = Leftovers.FAIL
    argv: tuple[str, ...] = field(default=(), repr=False)
    url: str = field(default="", repr=False)
    method: str = "POST"
    headers: tuple[tuple[str, str], ...] = field(default=(), repr=False)
    socket: str = ""
    backends: tuple[str, ...] = ()

    def is_enabled_for(self, node: Node) -> bool:
        """Return whether the load balancer routes traffic to nodes of this node's type."""
        return node.instance_type in self.types

    @property
    def target(self) -> str:
        """The hook's command, URL or socket for display, without secrets."""
        if self.kind is HookKind.COMMAND:
            return " ".join(hide_arguments(self.argv))
        if self.kind is HookKind.HAPROXY:
            return f"{self.socket}, backend {', '.join(self.backends)}"
        parts = urlsplit(self.url)
        return f"{self.method} {parts.scheme}://{parts.netloc.rpartition('@')[2].lower()}/..."

    def to_redacted_dict(self) -> dict[str, object]:
        """Serialize the hook without secrets, keeping only the program, or the host, port and header names."""
        details: dict[HookKind, dict[str, object]] = {
            HookKind.COMMAND: {"command": list(hide_arguments(self.argv))},
            HookKind.HTTP: {"url": self.target, "headers": [name for name, _ in self.headers]},
            HookKind.HAPROXY: {"socket": self.socket, "backends": list(self.backends)},
        }
        return {
            "kind": str(self.kind),
            **details[self.kind],
            "types": [str(node_type) for node_type in self.types],
            "timeout_s": self.timeout_s,
            "in_flight_timeout_s": self.in_flight_timeout_s,
            "leftovers": str(self.leftovers),
        }


def get_placeholder_values(node: Node, action: TrafficAction) -> dict[str, str]:
    return {"node": node.name, "address": node.address, "port": str(node.http_port), "action": str(action)}


def fill_placeholders(template: str, values: dict[str, str], encode: Callable[[str], str] = str) -> str:
    """Replace the placeholders in a template. Placeholders inside the substituted values are not expanded."""
    return _PLACEHOLDER.sub(lambda match: encode(values[match[1]]), template)
