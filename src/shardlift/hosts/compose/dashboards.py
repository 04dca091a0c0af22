"""Management of a project's Kibana and OpenSearch Dashboards services.

They must match the engine version and do not support rolling upgrades.
"""

import asyncio
import json
import posixpath
import ssl
from collections.abc import Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Any

import aiohttp

from shardlift.engine.relay import RelayConnector
from shardlift.engine_logs.failure_cause import find_cause
from shardlift.errors import DriverError
from shardlift.hosts.compose.container import Container
from shardlift.hosts.compose.image_edits import split_image
from shardlift.hosts.compose.last_start import explain_container_exit
from shardlift.hosts.compose.project import Sources
from shardlift.hosts.compose.services import Services
from shardlift.hosts.compose.sidecars import finish_reattaching_sidecars, reattach_sidecars
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind
from shardlift.timing.deadlines import Deadline

_NAMES = {
    EngineKind.ELASTICSEARCH: ("kibana", "kibana-oss", "kibana-wolfi"),
    EngineKind.OPENSEARCH: ("opensearch-dashboards", "dashboards"),
}
_READY = frozenset({"available", "degraded", "green", "yellow"})
_LOG_LINES = 200
_STOP_TIMEOUT_S = 60
_REQUEST_TIMEOUT_S = 15
_POLL_S = 1.0


def list_dashboards(sources: Sources, engine: EngineKind) -> list[str]:
    """Return the services that run Kibana or Dashboards.

    A service is recognized by its own name, or by the name of its image or build context.
    """
    dashboards = []
    for service, resolved in sources.services.items():
        image = split_image(resolved.get("image", ""))[0]
        context = resolved.get("build", {}).get("context", "")
        if {posixpath.basename(image), posixpath.basename(context), service} & {*_NAMES[engine]}:
            dashboards.append(service)
    return dashboards


def is_known_dashboards_service(service: str, definition: Mapping[str, Any]) -> bool:
    """Return whether the service can be positively identified as Kibana or OpenSearch Dashboards.

    The name "dashboards" is not sufficient, because such a service could run another product, such as Grafana.
    """
    names = f"{service} {definition.get('image')} {posixpath.basename(definition.get('build', {}).get('context', ''))}"
    return "kibana" in names or "opensearch" in names or "OPENSEARCH_HOSTS" in definition.get("environment", {})


async def stop_dashboards(services: Services, names: Sequence[str]) -> None:
    """Stop the named services that are running, and record them so that they are restarted later."""
    running = [
        container.service
        for container in await services.docker.list_services()
        if container.service in names and container.is_active
    ]
    if running:
        async with services.state.update() as state:
            state.stopped.update(running)
        await asyncio.gather(*(services.stop(service, _STOP_TIMEOUT_S) for service in set(running)))


async def suspend_dashboards(services: Services) -> None:
    """Stop the running OpenSearch Dashboards services, and record them for `restart_suspended_dashboards`."""
    sources = await services.project.load()
    candidates = list_dashboards(sources, EngineKind.OPENSEARCH)
    names = {name for name in candidates if is_known_dashboards_service(name, sources.services[name])}
    running = {
        container.service
        for container in await services.docker.list_services()
        if container.service in names and container.is_active
    }
    async with services.state.update() as state:
        state.suspended.update(running)
    await asyncio.gather(*(services.stop(service, _STOP_TIMEOUT_S) for service in running))


async def restart_suspended_dashboards(services: Services) -> None:
    """Start the Dashboards services that were suspended for an index rebuild.

    The existing containers are reused, because recreating them would apply any pending edits in the Compose files.
    """
    suspended = (await services.state.read()).suspended
    if not suspended:
        return
    for container in await services.docker.list_services():
        if container.service in suspended:
            await services.docker.run("docker", "start", container.id, action=f"start {container.service}")
    await reattach_sidecars(services)
    await finish_reattaching_sidecars(services)
    async with services.state.update() as state:
        state.suspended.clear()


async def start_dashboards(services: Services, timeout_s: float) -> None:
    """Start the Kibana or Dashboards services that Shardlift stopped.

    Each waits until the previous one is ready, because the first one migrates the saved objects.
    """
    for service in sorted((await services.state.read()).stopped):
        await resume_dashboards(services, service)
        await _wait_until_ready(services, service, timeout_s)
        async with services.state.update() as state:
            state.stopped.discard(service)


async def resume_dashboards(services: Services, service: str) -> None:
    """Start a stopped dashboard service without waiting. Its container is reused if the version is unchanged."""
    state = await services.state.read()
    container = await services.find_container(service)
    if container is None or container.status == "created":
        await services.replace_container(service, force=False)
        return
    plan = state.find_plan(service)
    is_sidecar = bool(container.namespaces_from or container.volumes_from)
    if plan is None or state.is_switched(service) or container.image_id != plan.old_image_id or is_sidecar:
        await services.replace_container(service, force=is_sidecar and not container.is_active)
    else:
        await services.docker.run("docker", "start", container.id, action=f"start {service}")


async def _wait_until_ready(services: Services, service: str, timeout_s: float) -> None:
    """Wait until the service is ready. Raises DriverError if it exits or times out.

    The service is left running after a timeout, because an interrupted migration blocks the next start.
    """
    deadline = Deadline(timeout_s)
    first = await services.require_container(service)
    while not await _is_ready(services, container := await services.require_container(service)):
        crashed = container.status != "running" or container.restart_count > first.restart_count
        if crashed or deadline.has_expired():
            if crashed:
                problem = "has exited"
                cause = await explain_container_exit(services, container)
            else:
                log = await services.read_log(container, _LOG_LINES, f"--since={container.started_at_s:.6f}")
                problem, cause = f"is not ready after {timeout_s:.0f} s", find_cause(log, has_exited=False)
            raise DriverError(
                f"the nodes are running, but {service} {problem}{cause and f': {cause}'}",
                remedy=advise("see `{}`, fix the cause, then try again", command("docker logs {}", container.name)),
            )
        await asyncio.sleep(_POLL_S)


async def _is_ready(services: Services, container: Container) -> bool:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE  # no credentials are sent
    environment = container.environment
    timeout = aiohttp.ClientTimeout(_REQUEST_TIMEOUT_S)
    base = environment.get("SERVER_BASEPATH", "") if environment.get("SERVER_REWRITEBASEPATH") == "true" else ""
    connector = RelayConnector(lambda _host, port: services.docker.connect(container.service, port), tls)
    node_ports = {node.port for node in services.docker.project.nodes.values()}  # it can share a node's network
    ports = [port for port in await services.docker.list_ports(container) if port not in node_ports]
    async with aiohttp.ClientSession(connector=connector, timeout=timeout) as session:
        for port in ports:
            for scheme in ("http", "https"):
                with suppress(aiohttp.ClientError, OSError):
                    url = f"{scheme}://localhost:{port}{base}/api/status"
                    async with session.get(url, allow_redirects=False) as response:
                        return is_ready_response(response.status, await response.read())
    return False


def is_ready_response(status: int, body: bytes) -> bool:
    """Return whether an `/api/status` response shows that the server is ready.

    The server responds with 503 to every request until its migration has finished. A 401 (credentials are required) or
    a 404 (its settings file sets a base path) therefore means that it is ready. For a 200, the body is checked, because
    Dashboards returns that code regardless of its health.
    """
    if status != HTTPStatus.OK:
        return status in {HTTPStatus.UNAUTHORIZED, HTTPStatus.NOT_FOUND}
    try:
        overall = json.loads(body)["status"]["overall"]
        return (overall.get("level") or overall.get("state")) in _READY
    except ValueError, LookupError, TypeError, AttributeError:
        return False
