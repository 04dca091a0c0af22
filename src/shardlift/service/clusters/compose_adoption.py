"""Discovery of a cluster that runs in a Docker Compose project."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from urllib.parse import urlsplit

from shardlift.config.settings import Settings
from shardlift.engine.clients import connect_to_cluster
from shardlift.engine.node_probes import identify_nodes
from shardlift.errors import UsageError
from shardlift.hosts.compose.connection import ComposeConnection
from shardlift.hosts.compose.discovery import detect_scheme, discover_project
from shardlift.hosts.compose.docker import Docker
from shardlift.hosts.compose.node_containers import is_node_container
from shardlift.messages.formatting import format_names
from shardlift.model import Access, ObservedNode
from shardlift.model.access import ComposeProject
from shardlift.planning.advice.diagnose_commands import build_access_diagnose_command
from shardlift.service.clusters.discovery import DiscoveredCluster


async def discover_compose_cluster(access: Access, settings: Settings) -> DiscoveredCluster:
    """Discover a cluster through its containers.

    If the project contains several clusters, a URL in `access` selects the service to use.
    """
    assert access.ssh is not None and access.compose is not None, "the request has a project"  # noqa: PT018
    if access.fingerprint is not None:
        raise UsageError(
            "a fingerprint is not needed with --compose, because Shardlift connects inside the container",
            field="--fingerprint",
            remedy="omit it",
        )
    connection = ComposeConnection(access.ssh, access.compose, settings)
    try:
        project = await discover_project(connection.host, access.compose, build_access_diagnose_command(access))
        docker = Docker(connection.host, project, retry_s=0)
        down = {
            container.service for container in await docker.list_services() if is_node_container(container)
        } - project.nodes.keys()
        selected = _select_services(access, project)
        try:
            urls = {
                service: f"{await detect_scheme(docker, service, node.port)}://{service}:{node.port}"
                for service, node in project.nodes.items()
            }
        except OSError as error:
            raise UsageError(
                f"cannot connect to a node through `docker exec`: {error.strerror or 'timeout'}",
                remedy="check that the image has bash, and that the node listens on loopback or its own host name",
            ) from None
        access = replace(access, urls=tuple(urls[name] for name in selected), unverified=access.ca_pem is None)
        engine, _ = await connect_to_cluster(access, docker.connect, timeout_s=settings.engine_timeout_s)
        async with engine:
            access = replace(access, cluster_uuid=await engine.fetch_cluster_uuid())
            members = await engine.fetch_all_nodes()
            locations = await engine.fetch_node_locations()
            cluster_settings = await engine.fetch_settings(defaults=True)
        services = await identify_nodes(access, urls, docker.connect)
    finally:
        await connection.close()
    _require_nodes_in_project(members, services)
    # Do not name a node after its container ID, which changes when the container is recreated.
    names = {member.id: services[member.name] if member.is_named_after_container else member.name for member in members}
    nodes = {names[member.id]: project.nodes[services[member.name]] for member in members}
    node_urls = {name: urls[node.service] for name, node in nodes.items()}
    return DiscoveredCluster(
        replace(access, urls=tuple(node_urls.values()), compose=replace(project, nodes=nodes)),
        tuple(replace(member, name=names[member.id]) for member in members),
        cluster_settings,
        node_urls,
        {names[member.id]: locations[member.name][2] for member in members},
        dict.fromkeys(nodes, "compose"),
        unreachable=(),
        reached=len(nodes),
        down_services=tuple(sorted(down)),
    )


def _select_services(access: Access, project: ComposeProject) -> list[str]:
    named = [urlsplit(url).hostname or "" for url in access.urls]
    by_host = {service.lower(): service for service in project.nodes}
    if unknown := [host for host in named if host not in by_host]:
        raise UsageError(
            f"with --compose, a URL only selects a service, and {unknown[0]} is not a service with a node",
            field="URL",
            value=access.urls[named.index(unknown[0])],
            remedy=f"omit the URL, or specify one such as http://{next(iter(project.nodes))}",
        )
    return [by_host[host] for host in named] or list(project.nodes)


def _require_nodes_in_project(members: Sequence[ObservedNode], services: Mapping[str, str]) -> None:
    if outside := [member.name for member in members if member.name not in services]:
        raise UsageError(
            f"the cluster has nodes outside this Compose project: {format_names(outside)}",
            field="--compose",
            remedy="adopt the cluster by its URL without --compose, and upgrade it with --by-hand or --host-command",
        )
