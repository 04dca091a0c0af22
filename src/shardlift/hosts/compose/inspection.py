"""Inspection of a project's nodes and staging of their new images."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import date, datetime

from shardlift.errors import DriverError, NotFoundError
from shardlift.hosts.activity import track_activity
from shardlift.hosts.compose import checks
from shardlift.hosts.compose.container_files import find_absent_files
from shardlift.hosts.compose.demo_security import check_demo_ca
from shardlift.hosts.compose.deprecation_log import read_container_deprecations
from shardlift.hosts.compose.discovery_config import read_container_discovery
from shardlift.hosts.compose.file_edit import File, FileEdit
from shardlift.hosts.compose.findings import make_blocker, make_warning
from shardlift.hosts.compose.project import Sources
from shardlift.hosts.compose.rehearsal import ComposeRehearsal, NodeRehearsal
from shardlift.hosts.compose.repositories import inspect_container_directories
from shardlift.hosts.compose.services import Services
from shardlift.hosts.compose.settings_edits import (
    ENVIRONMENT,
    decode_setting,
    format_as_file,
    list_settings,
    remove_bootstrap_variables,
)
from shardlift.hosts.compose.sidecars import check_external_sidecars
from shardlift.hosts.compose.state import Upgrade
from shardlift.hosts.compose.upgrade_plan import plan_upgrade
from shardlift.hosts.configuration.edit_forecast import MERGED_FILES, describe_merge
from shardlift.hosts.configuration.jvm_options import JVM_OPTIONS_FILE
from shardlift.hosts.protocol import Hosts, HostUnreachableError
from shardlift.images.catalog import ImageCatalog
from shardlift.messages.formatting import format_names
from shardlift.model import (
    EngineKind,
    Finding,
    HostReport,
    Image,
    InstalledPackage,
    NewHost,
    Node,
    Rehearsal,
    Severity,
    Version,
)
from shardlift.model.access import ComposeNode
from shardlift.model.deprecation_log import DeprecationLog
from shardlift.model.discovery import DiscoveryConfig
from shardlift.model.finding import FindingTag
from shardlift.model.repository_storage import Place
from shardlift.releases.build_dates import JAR_HEAD_BYTES, parse_jar_build_date
from shardlift.releases.built_in_plugins import is_built_in_plugin
from shardlift.releases.engine_release import EngineRelease

_KEEPS_CONTAINER = "a restart keeps the container, so it does not apply changes in the Compose files"


class ComposeInspection(Hosts):
    """The part of the Compose driver that does not modify nodes. Methods raise DriverError on failure."""

    inspects = True

    def __init__(self, services: Services, nodes: Collection[Node], catalog: ImageCatalog) -> None:
        self._services = services
        self._nodes = tuple(nodes)
        self._catalog = catalog

    async def find_missing_files(self, node: Node, paths: Sequence[str]) -> tuple[str, ...] | None:
        return await find_absent_files(self._services, self._get_compose_node(node), paths)

    async def inspect_directories(self, node: Node, paths: Sequence[str]) -> Mapping[str, Place]:
        return await inspect_container_directories(self._services, self._get_compose_node(node), paths)

    async def inspect_new_host(self, node: Node, host: str) -> NewHost:
        raise DriverError(
            f"{node.name} cannot move to {host}, because a Compose project runs on one Docker engine",
            remedy="start a cluster on that host, and restore a snapshot there",
        )

    async def prepare_image(self, image: Image) -> None:
        """Pull or build all Docker images that the upgrade needs.

        Planning errors are ignored here, because the host inspection reports them.
        """
        upgrade = (await self._services.state.read()).upgrade
        try:
            if upgrade is None or upgrade.release != image.id or not upgrade.switched:
                upgrade = await self._plan_upgrade(image)
        except HostUnreachableError:
            raise
        except DriverError:
            return
        await self._stage_images(upgrade)

    async def is_image_ready(self, image: Image, node: Node | None = None) -> bool:
        del image, node
        return True  # `check_installation` stages what is missing

    async def read_build_date(self, node: Node, image: Image) -> date | None:
        spec = self._get_compose_node(node)
        upgrade = await self._plan_upgrade(image)
        plan = upgrade.nodes.get(spec.service) if upgrade else None
        if plan is None or (image_id := await self._services.docker.find_image(plan.staged)) is None:
            return None
        jar = f"{spec.home}/lib/{image.engine}-{image.version}.jar"
        head = await self._services.images.run_script(image_id, f'head -c {JAR_HEAD_BYTES} -- "$1"', jar)
        return parse_jar_build_date(head)

    async def inspect_hosts(self, nodes: Collection[Node], rehearse: Image | None = None) -> Mapping[str, HostReport]:
        reports, upgrade = await self._inspect_project(nodes, rehearse)
        if rehearse is None or upgrade is None or _list_blocking_findings(reports.values()):
            return reports
        for node in nodes:
            spec = self._get_compose_node(node)
            if (plan := upgrade.nodes.get(spec.service)) is not None:
                container, current = await self._services.require_container(spec.service), self._get_release(node)
                rehearsal = ComposeRehearsal(self._services, spec, container, str(current.engine), plan)
                with track_activity(node.name, f"rehearsing the start with {rehearse.reference}") as activity:
                    result = activity.report_rehearsal(await rehearsal.rehearse_upgrade(str(current.version), rehearse))
                reports[node.name] = replace(reports[node.name], rehearsal=result)
        return reports

    async def preview_upgrade(self, nodes: Collection[Node], image: Image) -> Mapping[str, HostReport]:
        return (await self._inspect_project(nodes, image))[0]

    async def inspect_startup(self, nodes: Collection[Node]) -> Mapping[str, HostReport]:
        """Inspect the nodes before a restart.

        A restart reuses the container, so it is not blocked by problems that make recreating the container unsafe. Such
        problems are reported in `cannot_empty`, which only blocks emptying the node's data directory.
        """
        reports = {}
        for node in nodes:
            spec = self._get_compose_node(node)
            try:
                report = (await self._inspect_project([node], None))[0][node.name]
                container = await self._services.require_container(spec.service)
            except DriverError as error:
                reports[node.name] = HostReport(unreachable_reason=error.explanation)
                continue
            findings = tuple(checks.check_memory_mounts(spec, container))
            findings += tuple([finding async for finding in check_external_sidecars(self._services, container)])
            with suppress(DriverError):  # a restart needs no files, and the report has this error
                sources, version = await self._services.project.load(), report.installed.version
                if drift := await checks.check_node_drift(self._services, sources, spec, container, version):
                    findings += (
                        replace(drift, severity=Severity.WARN, reason=_KEEPS_CONTAINER, tag=FindingTag.KEEPS_CONTAINER),
                    )
            obstacles = [
                (f"{finding.reason}: {finding.evidence}", finding.remedy)
                for finding in _list_blocking_findings([report])
            ]
            reports[node.name] = replace(report, findings=findings, cannot_empty=[*obstacles, report.cannot_empty][0])
        return reports

    async def rehearse_restart(
        self, nodes: Collection[Node], reports: Mapping[str, HostReport]
    ) -> Mapping[str, Rehearsal]:
        return {
            node.name: await self._rehearse_restart(node, reports[node.name])
            for node in nodes
            if not reports[node.name].unreachable_reason
        }

    async def _rehearse_restart(self, node: Node, report: HostReport) -> Rehearsal:
        if any(finding.tag is FindingTag.KEEPS_CONTAINER for finding in report.findings):
            return Rehearsal(
                starts=None, cause="its copy is made from the Compose files, which differ from its container"
            )
        spec = self._get_compose_node(node)
        try:
            container = await self._services.require_container(spec.service)
            rehearsal = NodeRehearsal(self._services, spec, container, report.installed.package)
            with track_activity(node.name, "rehearsing the restart") as activity:
                return activity.report_rehearsal(await rehearsal.rehearse_restart())
        except DriverError as error:
            return Rehearsal(starts=None, cause=error.message)

    async def read_discovery_config(self, node: Node) -> DiscoveryConfig:
        file = f"{self._get_release(node).engine}.yml"
        return await read_container_discovery(self._services, self._get_compose_node(node), file)

    async def read_deprecation_log(self, node: Node, now: datetime) -> DeprecationLog:
        return await read_container_deprecations(self._services, self._get_compose_node(node), now)

    async def _inspect_project(
        self, nodes: Collection[Node], image: Image | None
    ) -> tuple[dict[str, HostReport], Upgrade | None]:
        reports = {node.name: self._build_base_report(node) for node in nodes}
        first = next(iter(reports), "")
        upgrade = None
        shared = list[Finding]()
        try:
            sources = await self._services.project.load()
            for node in nodes:
                with track_activity(node.name, "checking its container and the Compose files"):
                    reports[node.name] = await self._inspect_node(sources, node)
            if image is not None and (upgrade := await self._plan_upgrade(image)) is not None:
                shared += [item async for item in checks.check_files_editable(self._services, sources, upgrade)]
                for service in upgrade.dashboards:
                    dashboards_findings = checks.check_dashboards(self._services, sources, service, image.version)
                    shared += [item async for item in dashboards_findings]
                shared += await self._check_images(upgrade, image)
                shared += [item async for item in checks.check_side_effects(self._services, sources, upgrade)]
                for node in nodes:
                    reports[node.name] = await self._add_config_edits(node, reports[node.name], upgrade, image)
                    if finding := await self._check_mixed_versions(node, upgrade):
                        reports[node.name] = replace(reports[node.name], rolling_findings=(finding,))
        except HostUnreachableError:
            raise
        except DriverError as error:
            shared.append(make_blocker("", "the Compose project cannot be changed", error.message, error.remedy or ""))
        if reports:
            report = reports[first]
            diffs = _list_diffs(upgrade) if upgrade else ()
            reports[first] = replace(report, findings=(*report.findings, *shared), diffs=diffs)
        return reports, upgrade

    async def _add_config_edits(self, node: Node, report: HostReport, upgrade: Upgrade, image: Image) -> HostReport:
        spec = self._get_compose_node(node)
        container = await self._services.require_container(spec.service)
        files = {ENVIRONMENT: format_as_file(list_settings(container.environment))}
        for name in (f"{image.engine}.yml", JVM_OPTIONS_FILE):
            path = f"{spec.config}/{name}"
            if container.find_mount(path):  # the new image replaces other files
                files[name] = await self._services.read_file(container, path) or b""
        return replace(report, config_files=files, config_edits={image.version: _list_edits(upgrade, spec.service)})

    def _build_base_report(self, node: Node) -> HostReport:
        spec = self._get_compose_node(node)
        release = self._get_release(node)
        installed = InstalledPackage("compose", str(release.engine), str(release.version), "installed")
        return HostReport(installed, enabled=True, home=spec.home, config=spec.config, unit=spec.service)

    async def _inspect_node(self, sources: Sources, node: Node) -> HostReport:
        spec = self._get_compose_node(node)
        report = self._build_base_report(node)
        project = self._services.project
        findings = [
            finding async for finding in checks.check_node(self._services, sources, spec, report.installed.version)
        ]
        container = await self._services.find_container(spec.service)
        obstacle = None
        try:
            if spec.service in sources.services:
                await remove_bootstrap_variables(project, sources, spec.service, self._get_release(node))
        except DriverError as error:
            obstacle = f"an emptied node must have no list of initial masters: {error.message}", str(error.remedy)
        published = container is not None and spec.port in container.published_ports
        locations = await project.locate_variables(sources, spec.service)
        files = {setting: file for variable, file in locations.items() if (setting := decode_setting(variable))}
        return replace(
            report, findings=tuple(findings), publishes_port=published, cannot_empty=obstacle, setting_files=files
        )

    async def _check_mixed_versions(self, node: Node, upgrade: Upgrade) -> Finding | None:
        spec = self._get_compose_node(node)
        plan = upgrade.nodes.get(spec.service)
        if plan is None or len(self._nodes) == 1 or self._get_release(node).engine is not EngineKind.OPENSEARCH:
            return None
        return await check_demo_ca(
            self._services, spec, await self._services.require_container(spec.service), plan.staged
        )

    async def _check_images(self, upgrade: Upgrade, target: Image) -> list[Finding]:
        """Check that the new images contain the target release and the nodes' plugins.

        The image contents are inspected, because tags and build arguments can be wrong. Images that have not been
        pulled or built yet are skipped.
        """
        findings = []
        images = self._services.images
        for node in self._nodes:
            spec = self._get_compose_node(node)
            plan = upgrade.nodes.get(spec.service)
            if plan is None or await self._services.docker.find_image(plan.staged) is None:
                continue
            old, new = [
                await images.read_contents(image_ref, spec.home) for image_ref in (plan.old_image_id, plan.staged)
            ]
            if new.release != target.reference:
                evidence = f"{plan.new_image} contains {new.release or f'no engine in {spec.home}'}"
                remedy = "correct the image, or use the build argument in the Dockerfile's FROM line"
                findings.append(make_blocker(node.name, f"the new image is not {target.reference}", evidence, remedy))
            elif missing := [
                plugin for plugin in old.plugins if plugin not in new.plugins and not is_built_in_plugin(plugin, target)
            ]:
                remedy = "if your indices need them, install them in a Dockerfile with a version argument"
                findings.append(
                    make_warning(node.name, "the new image is missing plugins", format_names(missing), remedy)
                )
        return findings

    async def _plan_upgrade(self, image: Image, task_id: str = "") -> Upgrade | None:
        """Plan the upgrade to `image`, or return None if all nodes already run that release."""
        nodes = {
            self._get_compose_node(node).service: (self._get_compose_node(node), node.image_id, self._get_release(node))
            for node in self._nodes
            if not self._has_release(node, image)
        }
        return await plan_upgrade(self._services, nodes, image, task_id) if nodes else None

    async def _stage_images(self, upgrade: Upgrade | None) -> None:
        services = self._services
        await services.pull_helper_image()
        for service, plan in upgrade.plans.items() if upgrade else ():
            if await services.docker.find_image(plan.staged) is None:
                with track_activity(service, f"{'building' if plan.image.builds else 'pulling'} {plan.new_image}"):
                    await services.images.stage(await services.project.resolve(), service, plan.image, plan.staged)

    def _get_compose_node(self, node: Node) -> ComposeNode:
        if (spec := self._services.docker.project.nodes.get(node.name)) is None:
            raise DriverError(f"the service of {node.name} is unknown", remedy="start it, and adopt the project again")
        return spec

    def _get_release(self, node: Node) -> EngineRelease:
        try:
            image = self._catalog.find(node.image_id)
        except NotFoundError:  # if the image is not in the catalog, the ID is `engine:version`
            engine, _, version = node.image_id.partition(":")
            return EngineRelease(EngineKind(engine), Version.parse(version), secured=True)
        return EngineRelease(image.engine, image.version, secured=True)

    def _has_release(self, node: Node, image: Image) -> bool:
        return self._get_release(node) == EngineRelease(image.engine, image.version, secured=True)


def _list_blocking_findings(reports: Iterable[HostReport]) -> list[Finding]:
    return [finding for report in reports for finding in report.findings if finding.severity is Severity.BLOCK]


def _list_edits(upgrade: Upgrade, service: str) -> tuple[str, ...]:
    """Return one line for each edit of the service's settings, and for each line that gets the new version."""
    if (plan := upgrade.nodes.get(service)) is None:
        return ()
    merges = (describe_merge(name) for name in MERGED_FILES if name in plan.settings.files)
    versions = (
        f"{edit.file}: set {line.removeprefix('+').strip()}"
        for edit in upgrade.final.edits or plan.image.pins
        for line in edit.diff.splitlines()[2:]  # after the header
        if line.startswith("+")
    )
    return *plan.settings.notes, *merges, *versions


def _list_diffs(upgrade: Upgrade) -> tuple[str, ...]:
    """Return one combined diff per file, covering the whole upgrade."""
    edits = [edit for plan in upgrade.plans.values() for edit in plan.settings.edits]
    pins = [pin for plan in upgrade.plans.values() for pin in plan.image.pins]
    combined: dict[File, FileEdit] = {}
    for edit in (*edits, *(upgrade.final.edits or pins)):
        so_far = combined.setdefault(edit.file, edit)
        combined[edit.file] = replace(so_far, after=edit.apply(so_far.after))
    return tuple(edit.diff for edit in combined.values())
