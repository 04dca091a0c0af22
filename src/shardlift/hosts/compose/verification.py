"""Checks that are repeated during a task, because files and containers can change after the request.

Each function either raises DriverError or records the definitions that match their containers.
"""

from collections.abc import AsyncIterator, Iterable

from shardlift.errors import DriverError
from shardlift.hosts.compose.checks import check_dashboards, check_node
from shardlift.hosts.compose.container import list_sidecars
from shardlift.hosts.compose.drift import check_drift
from shardlift.hosts.compose.project import Sources
from shardlift.hosts.compose.services import Services
from shardlift.hosts.compose.sidecars import check_sidecars
from shardlift.messages.remedy import advise
from shardlift.model import Finding, Severity, Version
from shardlift.model.access import ComposeNode


async def verify_node(services: Services, node: ComposeNode, version: str) -> None:
    """Verify a node and its sidecars before an upgrade or a replacement. `version` is its running version."""
    sources = await services.project.load()
    await _require_no_blockers(check_node(services, sources, node, version))
    await _record_definitions(services, sources, node.service)


async def verify_node_recovery(services: Services, service: str) -> None:
    """Verify a node and its sidecars before a rollback or a rejection.

    Files that exist only in the node's container are not checked, because the node returns to its pre-upgrade
    configuration.
    """
    container = await services.find_container(service)
    if container is None or not container.is_active:
        return
    sources = await services.project.load()
    if drift := await check_drift(services, sources, container):
        raise _build_error(drift)
    await _require_no_blockers(check_sidecars(services, sources, container))
    await _record_definitions(services, sources, service)


async def verify_dashboards(services: Services, names: Iterable[str], target: Version | None = None) -> None:
    """Verify Kibana or Dashboards services, except those that the task has already verified and stopped."""
    for service in sorted({*names} - (await services.state.read()).stopped):
        sources = await services.project.load()
        await _require_no_blockers(check_dashboards(services, sources, service, target))
        await _record_definitions(services, sources, service)


async def verify_result(services: Services, names: Iterable[str]) -> None:
    """Verify that `up -d` would change none of these services, and none of their sidecars."""
    containers = await services.docker.list_services()
    affected = set(names)
    affected |= {sidecar.service for service in affected for sidecar in list_sidecars(containers, service)}
    running = {
        candidate.service: candidate
        for candidate in containers
        if candidate.service in affected and candidate.is_active
    }
    if running and await services.project.needs_recreation(*sorted(running)):
        sources = await services.project.load()
        for container in running.values():
            if drift := await check_drift(services, sources, container):
                raise _build_error(drift, "the nodes are running, but the final check failed for ")


async def _require_no_blockers(findings: AsyncIterator[Finding]) -> None:
    if blocking := [finding async for finding in findings if finding.severity is Severity.BLOCK]:
        raise _build_error(blocking[0])


def _build_error(finding: Finding, context: str = "") -> DriverError:
    return DriverError(
        f"{context}{finding.subject}: {finding.reason} ({finding.evidence})",
        remedy=advise("{}; then try again", finding.remedy),
    )


async def _record_definitions(services: Services, sources: Sources, service: str) -> None:
    containers = await services.docker.list_services()
    if any(container.service == service and container.is_active for container in containers):
        sidecars = (sidecar.service for sidecar in list_sidecars(containers, service))
        await services.pending_edits.record(sources.model, (service, *sidecars))
