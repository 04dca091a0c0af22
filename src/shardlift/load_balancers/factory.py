"""Creation of a load balancer client from a traffic hook definition."""

from __future__ import annotations

from shardlift.config.settings import Settings
from shardlift.load_balancers.command import CommandHook
from shardlift.load_balancers.haproxy import Haproxy
from shardlift.load_balancers.protocol import LoadBalancer
from shardlift.model import HookKind, TrafficHook


def open_load_balancer(hook: TrafficHook, settings: Settings) -> LoadBalancer:
    """Create the load balancer client for a hook, without connecting."""
    if hook.kind is HookKind.HAPROXY:
        return Haproxy(hook.socket, hook.backends, hook.timeout_s)
    if hook.kind is HookKind.COMMAND:
        return CommandHook(hook.argv, hook.timeout_s)
    from shardlift.load_balancers.http import HttpHook  # noqa: PLC0415 - slow to import, and few clusters need it
    from shardlift.tls.contexts import create_client_tls_context  # noqa: PLC0415 - the same

    return HttpHook(hook, create_client_tls_context(settings))
