"""Validation and storage of traffic hooks.

Hooks that can be tested without side effects are tested before they are stored.
"""

import os
import re
import shutil
from dataclasses import dataclass, replace
from urllib.parse import urlsplit

from shardlift.config.settings import Settings
from shardlift.errors import UsageError
from shardlift.execution.backend import ClusterBackend
from shardlift.model import PLACEHOLDERS, Cluster, HookKind, TrafficHook
from shardlift.model.values.addresses import parse_socket_address
from shardlift.store.hooks import HookStore
from shardlift.store.store import Store

_TIMEOUT_MAX_S = 600.0
_IN_FLIGHT_MAX_S = 24 * 3600.0
_TEXT_MAX = 2000
_PARTS_MAX = 50
_PORT_MAX = 65_535
_METHODS = ("POST", "PUT", "PATCH")
_BACKEND = re.compile(r"[A-Za-z0-9_.:-]{1,128}")
_HEADER = re.compile(r"[!#$%&'*+.^_`|~A-Za-z0-9-]{1,128}")
_PLACEHOLDER = re.compile(r"\{([^{}]*)\}")


@dataclass(frozen=True, slots=True)
class HookUpdate:
    """The result of setting a cluster's traffic hook.

    `out`: the nodes that a previous hook removed from the load balancer and did not add back.
    `tried`: whether the load balancer was queried and recognized every node.
    """

    cluster: Cluster
    out: tuple[str, ...]
    tried: bool


class HookService:
    """The service that configures the traffic hooks of clusters."""

    def __init__(self, hooks: HookStore, store: Store, backend: ClusterBackend, settings: Settings) -> None:
        self._hooks = hooks
        self._store = store
        self._backend = backend
        self._settings = settings

    async def set(self, cluster: Cluster, hook: TrafficHook | None) -> HookUpdate:
        """Validate and store a cluster's traffic hook.

        Raises UsageError if the hook is invalid, and HookError if HAProxy does not recognize one of the nodes.
        """
        tried = False
        if hook is not None:
            hook = validate_hook(hook)
            tried = await self._probe_load_balancer(cluster, hook)
        out = await self._hooks.write(cluster.id, hook)
        return HookUpdate(await self._store.load_cluster(cluster.id), out, tried)

    async def read_command(self, cluster: Cluster) -> tuple[str, ...]:
        """Return the words of the cluster's command hook. Raises EncryptionError."""
        hook = await self._hooks.read(cluster.id)
        return () if hook is None else hook.argv

    async def _probe_load_balancer(self, cluster: Cluster, hook: TrafficHook) -> bool:
        """Query the load balancer for every node. Return False if this type of hook does not support queries."""
        nodes = [node for node in cluster.nodes if hook.is_enabled_for(node)]
        if not nodes:
            raise UsageError(
                f"cluster {cluster.name} has no nodes of these types",
                field="types",
                value=",".join(hook.types),
                remedy="specify node types that the cluster has",
            )
        load_balancer = self._backend.get_load_balancer(cluster, hook, self._settings)
        return None not in [await load_balancer.list_pools(node) for node in nodes]


def validate_hook(hook: TrafficHook) -> TrafficHook:
    """Validate a hook and return it with an absolute program path. Raises UsageError for an invalid field."""
    _validate_timeout("timeout", hook.timeout_s, _TIMEOUT_MAX_S)
    _validate_timeout("in-flight-timeout", hook.in_flight_timeout_s, _IN_FLIGHT_MAX_S)
    if hook.kind is HookKind.COMMAND:
        return _validate_command_hook(hook)
    return _validate_http_hook(hook) if hook.kind is HookKind.HTTP else _validate_haproxy_hook(hook)


def _validate_command_hook(hook: TrafficHook) -> TrafficHook:
    line = " ".join(hook.argv)
    if not hook.argv or len(hook.argv) > _PARTS_MAX or len(line) > _TEXT_MAX or "\0" in line:
        raise UsageError(
            f"a command must have 1 to {_PARTS_MAX} words, and at most {_TEXT_MAX} characters",
            field="command",
            value=line[:100],
            remedy="move a longer command into a script",
        )
    names = _parse_placeholders(line, "command", line)
    if "action" not in names or not names & {"node", "address"}:
        raise UsageError(
            "the command must include the action and the node",
            field="command",
            value=line,
            remedy="add {action} and either {node} or {address}, as in '/usr/local/bin/lb {action} {address}'",
        )
    program = shutil.which(hook.argv[0])
    if program is None:
        raise UsageError(
            f"{hook.argv[0]!r} is not an executable program",
            field="command",
            value=line,
            remedy="specify its absolute path, and make it executable",
        )
    return replace(hook, argv=(os.path.abspath(program), *hook.argv[1:]))  # noqa: PTH100  (preserves symlinks)


def _validate_http_hook(hook: TrafficHook) -> TrafficHook:
    shown = f"{hook.url.partition('?')[0][:16]}..."
    try:
        parts = urlsplit(hook.url)
        usable = parts.scheme in {"http", "https"} and bool(parts.hostname) and parts.port != 0
    except ValueError:
        usable, parts = False, urlsplit("")
    if not usable or len(hook.url) > _TEXT_MAX or not hook.url.isascii() or not hook.url.isprintable():
        raise UsageError(
            "Shardlift cannot call this URL",
            field="url",
            value=shown,
            remedy="specify http://HOST:PORT/PATH or https://...",
        )
    if "{" in parts.netloc:
        raise UsageError(
            "the host cannot contain a placeholder",
            field="url",
            value=shown,
            remedy="put it in the path or query string",
        )
    _parse_placeholders(hook.url, "url", shown)
    if hook.method not in _METHODS:
        known = ", ".join(_METHODS)
        raise UsageError(
            f"unknown method {hook.method!r}", field="method", value=hook.method, remedy=f"choose one of: {known}"
        )
    if len(hook.headers) > _PARTS_MAX:
        raise UsageError(
            f"a hook can have at most {_PARTS_MAX} headers",
            field="header",
            value=len(hook.headers),
            remedy="remove some of them",
        )
    for name, value in hook.headers:
        if not _HEADER.fullmatch(name) or len(value) > _TEXT_MAX or not value.isascii() or not value.isprintable():
            raise UsageError(
                "a header is invalid", field="header", value=name[:30], remedy="specify it as 'Name: value', in ASCII"
            )
    return hook


def _validate_haproxy_hook(hook: TrafficHook) -> TrafficHook:
    hook = replace(hook, socket=parse_socket_address(hook.socket))
    host, _, port = hook.socket.rpartition(":")
    tcp = bool(host) and port.isascii() and port.isdecimal() and 0 < int(port[:6]) <= _PORT_MAX
    if not (hook.socket.startswith("/") or tcp) or len(hook.socket) > _TEXT_MAX or not hook.socket.isprintable():
        raise UsageError(
            "this is not a runtime socket",
            field="haproxy",
            value=hook.socket[:100],
            remedy="specify its absolute path or HOST:PORT, as in HAProxy's `stats socket`",
        )
    valid_names = 0 < len(hook.backends) <= _PARTS_MAX and all(_BACKEND.fullmatch(name) for name in hook.backends)
    if not valid_names:
        raise UsageError(
            "these are not valid HAProxy backend names",
            field="backend",
            value=",".join(hook.backends)[:100],
            remedy="specify the name after `backend` or `listen` in its configuration; repeat --backend for each one",
        )
    return hook


def _parse_placeholders(text: str, field: str, shown: str) -> set[str]:
    names = set(_PLACEHOLDER.findall(text))
    unknown = sorted(names - set(PLACEHOLDERS))
    if unknown:
        known = ", ".join(f"{{{name}}}" for name in PLACEHOLDERS)
        raise UsageError(f"unknown placeholder {{{unknown[0][:30]}}}", field=field, value=shown, remedy=f"use {known}")
    return names


def _validate_timeout(field: str, value_s: float, max_s: float) -> None:
    if not 0 < value_s <= max_s:  # Also rejects NaN.
        raise UsageError(
            f"this must be greater than 0 and at most {max_s:.0f} seconds",
            field=field,
            value=value_s,
            remedy="specify a value in that range",
        )
