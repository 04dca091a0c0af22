"""Creation of a load balancer client from a traffic hook definition."""

from shardlift.config.settings import Settings
from shardlift.load_balancers.command import CommandHook
from shardlift.load_balancers.haproxy import Haproxy
from shardlift.load_balancers.protocol import LoadBalancer
from shardlift.model import HookKind, TrafficHook
lazy from shardlift.load_balancers.http import HttpHook
lazy from shardlift.tls.contexts import create_client_tls_context


def open_load_balancer(hook: TrafficHook, settings: Settings) -> LoadBalancer:
    """Create the load balancer client for a hook, without connecting."""
    if hook.kind is HookKind.HAPROXY:
        return Haproxy(hook.socket, hook.backends, hook.timeout_s)
    if hook.kind is HookKind.COMMAND:
        return CommandHook(hook.argv, hook.timeout_s)
    return HttpHook(hook, create_client_tls_context(settings))
