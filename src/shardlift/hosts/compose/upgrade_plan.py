"""Read-only planning of a project's upgrade: images, settings and final edits."""

from collections.abc import Mapping

from shardlift.errors import DriverError
from shardlift.hosts.compose.container import Container
from shardlift.hosts.compose.dashboards import is_known_dashboards_service, list_dashboards
from shardlift.hosts.compose.image_edits import ImageChange, plan_image_change, require_isolated_edit
from shardlift.hosts.compose.project import Sources, find_defining_file
from shardlift.hosts.compose.services import Services
from shardlift.hosts.compose.settings_edits import SettingsChange, translate_node_settings
from shardlift.hosts.compose.state import ServicePlan, Upgrade
from shardlift.hosts.compose.version_edits import plan_final_edits
from shardlift.hosts.configuration.jvm_options import JVM_OPTIONS_FILE, merge_defaults
from shardlift.hosts.configuration.log4j import LOG4J_FILE
from shardlift.model import Image
from shardlift.model.access import ComposeNode
from shardlift.releases.engine_release import EngineRelease

Nodes = Mapping[str, tuple[ComposeNode, str, EngineRelease]]
"""For each service that needs the upgrade: its node, its `Node.image_id`, and its current release."""


async def plan_upgrade(services: Services, nodes: Nodes, target: Image, task_id: str) -> Upgrade:
    """Plan the upgrade of one or more nodes. Raises DriverError if the user must change something first."""
    sources = await services.project.load()
    version = str(target.version)
    oldest = min((release for _, _, release in nodes.values()), key=lambda release: release.version)
    if oldest.engine is not target.engine:
        raise DriverError(
            f"Shardlift does not migrate a Compose project from {oldest} to {target.reference}",
            remedy="add a service with the new engine, and restore a snapshot there",
        )
    plans = {}
    dashboards = {}
    skipped = {}
    for service, (node, release_id, release) in nodes.items():
        container = await services.require_container(service)
        if service not in sources.services:
            raise DriverError(f"the Compose files no longer define {service}", remedy="restore its definition")
        change = plan_image_change(sources, service, str(release.version), version)
        file = find_defining_file(sources.files, service)
        require_isolated_edit(sources, file, service, file.add_placeholder(service))
        staged = _get_staged_image_name(services, service, change, version)
        settings = await _plan_settings(
            services, sources, node, container, source=release, target=target, staged=staged
        )
        plans[service] = ServicePlan(container.image, container.image_id, staged, change, release_id, settings)
    _require_separate_builds(plans)
    for service in list_dashboards(sources, target.engine):
        try:
            change = plan_image_change(sources, service, str(oldest.version), version)
        except DriverError as error:
            if is_known_dashboards_service(service, sources.services[service]):
                skipped[service] = error.message, str(error.remedy)
            continue
        existing, image = await services.find_container(service), sources.services[service].get("image", "")
        old = (
            (existing.image, existing.image_id)
            if existing
            else (image or f"{services.docker.project.name}-{service}", "")
        )
        dashboards[service] = ServicePlan(*old, _get_staged_image_name(services, service, change, version), change)
    final, extended = await plan_final_edits(services, sources, {**plans, **dashboards})
    plans, dashboards = ({service: extended[service] for service in group} for group in (plans, dashboards))
    return Upgrade(task_id, target.id, plans, dashboards, skipped, final)


def _get_staged_image_name(services: Services, service: str, change: ImageChange, version: str) -> str:
    return services.images.get_staging_name(service, version) if change.builds else str(change.new_image)


async def _plan_settings(
    services: Services,
    sources: Sources,
    node: ComposeNode,
    container: Container,
    *,
    source: EngineRelease,
    target: Image,
    staged: str,
) -> SettingsChange:
    current_config = await services.read_file(container, f"{node.config}/{source.engine}.yml") or b""
    release = EngineRelease(target.engine, target.version, secured=True)
    change = await translate_node_settings(
        services.project, sources, container, node.config, current_config, source=source, target=release
    )
    for name in (JVM_OPTIONS_FILE, LOG4J_FILE):  # a mounted copy has the defaults of the old version
        path = f"{node.config}/{name}"
        if container.find_mount(path) and (content := await services.read_file(container, path)):
            if await services.docker.find_image(staged) is None:
                break
            old, new = [await services.images.read_default_file(image, path) for image in (container.image_id, staged)]
            merged = merge_defaults(name, content, new, target.java_max, old or source)
            change = change.merge_file_change(container, node.config, name, content, merged)
    return change


def _require_separate_builds(plans: Mapping[str, ServicePlan]) -> None:
    """Raise DriverError if several nodes share a built image whose name does not change.

    Upgrading one node assigns that name to the new image, so the nodes could not be upgraded one at a time.
    """
    names = [plan.old_image for plan in plans.values() if plan.image.new_image is None]
    for name in names:
        if names.count(name) > 1:
            raise DriverError(
                f"several nodes are built as {name}, so they cannot change one at a time",
                remedy="put the version into the tag of `image:`, or remove that line",
            )
