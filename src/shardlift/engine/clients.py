"""Construction of REST clients from a cluster's connection settings."""

import asyncio
from collections.abc import Iterable, Mapping
from typing import Any

from shardlift.engine.access import create_tls_context, fetch_cluster_name
from shardlift.engine.logins import LoginThrottle
from shardlift.engine.outcomes import ENGINE_TIMEOUT_S
from shardlift.engine.relay import Relay
from shardlift.engine.rest import RestEngine
from shardlift.engine.state_recovery import ClusterStateGuard
from shardlift.engine.transport import Transport
from shardlift.errors import ConnectionProblem
from shardlift.model import (
    Access,
    Node,
)

_FAILOVER_TIMEOUT_S = 10.0
_FIRST_CONTACT_TIMEOUT_S = 60.0  # an existing cluster may be remote


class _GuardedEngine(ClusterStateGuard, RestEngine):
    """The client for real clusters."""


def open_engine(nodes: Iterable[Node], timeout_s: float = ENGINE_TIMEOUT_S) -> RestEngine:
    """Return a client for the cluster formed by the given nodes. The caller must close it."""
    endpoints = {node.name: node.url for node in nodes}
    return _GuardedEngine(Transport(endpoints, request_timeout_s=_FAILOVER_TIMEOUT_S, slow_timeout_s=timeout_s))


def open_adopted_cluster_client(
    nodes: Iterable[Node],
    access: Access,
    relay: Relay | None = None,
    logins: LoginThrottle | None = None,
    remedies: Mapping[ConnectionProblem, str] | None = None,
    *,
    timeout_s: float = ENGINE_TIMEOUT_S,
) -> RestEngine:
    """Return a client for an adopted cluster. A node can be addressed by name if `access` includes its URL."""
    names = {node.url: node.name for node in nodes}
    endpoints = {names.get(url, url): url for url in access.urls}
    return _GuardedEngine(
        Transport(
            endpoints,
            request_timeout_s=_FAILOVER_TIMEOUT_S,
            slow_timeout_s=timeout_s,
            authorization=access.authorization,
            tls=create_tls_context(access),
            cluster_uuid=access.cluster_uuid,
            node_ids=access.node_ids,
            relay=relay,
            logins=logins,
            remedies=remedies,
        )
    )


async def open_transport(access: Access, endpoints: Mapping[str, str], timeout_s: float, **options: Any) -> Transport:
    tls = await asyncio.to_thread(create_tls_context, access)
    return Transport(endpoints, request_timeout_s=timeout_s, authorization=access.authorization, tls=tls, **options)


async def connect_to_cluster(
    access: Access, relay: Relay | None = None, *, timeout_s: float = ENGINE_TIMEOUT_S
) -> tuple[RestEngine, str]:
    """Connect to an existing cluster, and return the client and the cluster name. The caller must close the client.

    Raises UsageError if the server is unreachable or is not Elasticsearch or OpenSearch, and EngineError if the cluster
    rejects the credentials.
    """
    endpoints = {url: url for url in access.urls}
    transport = await open_transport(access, endpoints, _FIRST_CONTACT_TIMEOUT_S, slow_timeout_s=timeout_s, relay=relay)
    try:
        return _GuardedEngine(transport), await fetch_cluster_name(transport)
    except BaseException:
        await transport.close()
        raise
