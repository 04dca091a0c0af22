"""Inspection of systemd-managed nodes before a task, including their rehearsals."""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from functools import partial

from shardlift.errors import DriverError
from shardlift.hosts.activity import track_activity
from shardlift.hosts.agent.programs import MissingProgramsError
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.configuration.certificates import list_transport_certificates, list_used_certificates
from shardlift.hosts.protocol import AgentMismatchError, HostUnreachableError
from shardlift.hosts.ssh.config_changes import UnitConfigPlanner
from shardlift.hosts.ssh.original_release import OriginalReleases
from shardlift.hosts.ssh.rehearsal import run_restart_rehearsal, run_upgrade_rehearsal
from shardlift.hosts.ssh.staging import ReleaseStager
from shardlift.hosts.ssh.unit_access import UnitAccess
from shardlift.images.store import ImageStore
from shardlift.model import HostReport, Image, InstalledPackage, Node, Rehearsal
from shardlift.model.host_programs import Purpose


@dataclass(eq=False, repr=False)
class UnitInspector:
    """Builds the host reports that the rules evaluate."""

    _driver: UnitAccess
    _images: ImageStore
    _originals: OriginalReleases
    _config_planner: UnitConfigPlanner
    _stager: ReleaseStager

    async def inspect_hosts(self, nodes: Collection[Node], rehearse: Image | None = None) -> Mapping[str, HostReport]:
        """Inspect all hosts in parallel. Nodes that share a host are rehearsed one at a time."""
        host_locks = defaultdict[str, asyncio.Lock](asyncio.Lock)

        async def inspect_node(node: Node) -> HostReport:
            release = self._driver.get_release(node)
            with track_activity(node.name, "reading its installation and package repositories"):
                host_report = await self._driver.get_host_agent(node.address).inspect_host(self._driver.get_unit(node))
                host_report = replace(
                    await self._classify_certificates(node, host_report),
                    uploadable_files=self._images.extras.list_files(str(release.engine)),
                ).with_java_of(release.engine, release.version)
                changes = await self._originals.find_changes(self._driver.get_host_agent(node.address), host_report)
            report = replace(host_report, home_changes=changes)
            if self._driver.is_version_replaced(node, report.installed):
                async with host_locks[node.address]:
                    problem = await self._find_restore_problem(node, report.installed, rehearse=rehearse is not None)
                report = replace(report, cannot_restore=problem)
            if rehearse is None or self._driver.has_release(node, rehearse):
                return report
            if report.installed.package != rehearse.engine:  # it would fetch the wrong package; the check blocks
                return report
            if report.missing_programs.select(Purpose.INSTALL):  # the check blocks
                return report
            async with host_locks[node.address]:
                report = await self._add_unit_edits(node, report, rehearse)
                with track_activity(node.name, f"rehearsing the start with {rehearse.reference}") as activity:
                    rehearsal = await self._rehearse_upgrade(node, report, rehearse)
                    if rehearsal.is_cached:
                        activity.what = f"reusing the earlier rehearsal of {rehearse.reference}: nothing has changed"
                    elif rehearsal.start_s is not None:
                        activity.what += f" (the copy started in {rehearsal.start_s:.0f} s)"
                    activity.report_rehearsal(rehearsal)
            return replace(report, rehearsal=rehearsal)

        reports = {
            node.name: report for node, report in zip(nodes, await map_concurrently(nodes, inspect_node), strict=True)
        }
        return reports if rehearse is None else await self.add_config_edits(nodes, rehearse, reports)

    async def add_config_edits(
        self, nodes: Collection[Node], image: Image, reports: Mapping[str, HostReport]
    ) -> Mapping[str, HostReport]:
        """Return the reports with the configuration edits of an upgrade to the image."""

        async def add_edits(node: Node) -> HostReport:
            return await self._config_planner.add_edits(node, image, reports[node.name])

        return {node.name: report for node, report in zip(nodes, await map_concurrently(nodes, add_edits), strict=True)}

    async def _add_unit_edits(self, node: Node, report: HostReport, image: Image) -> HostReport:
        """Compare edited units with their originals, which can need a download of the installed package."""
        units = report.home_changes.edited_units if report.home_changes else ()
        if all(unit.settings is not None for unit in units) or report.installed.version == str(image.version):
            return report
        try:
            await self._stager.stage_original_units(node, report.installed)
        except HostUnreachableError:
            raise
        except DriverError:
            return report  # the warning then has no drop-in
        changes = await self._originals.find_changes(self._driver.get_host_agent(node.address), report)
        return replace(report, home_changes=changes)

    async def _classify_certificates(self, node: Node, report: HostReport) -> HostReport:
        """Drop the certificates that the node's next start will not use, and mark those of the transport layer."""
        if not report.certificates:
            return report
        agent = self._driver.get_host_agent(node.address)
        content = await agent.read_config_file(self._driver.get_unit(node), *self._driver.list_settings_files(node))
        if not content:
            return report
        used = await asyncio.to_thread(list_used_certificates, dict(report.certificates), content, report.config)
        return replace(
            report,
            certificates=tuple((file, end_s) for file, end_s in report.certificates if file in used),
            transport_certificates=await asyncio.to_thread(list_transport_certificates, content, report.config),
        )

    async def _find_restore_problem(
        self, node: Node, installed: InstalledPackage, *, rehearse: bool
    ) -> tuple[str, str] | None:
        """Check that the running version can be restored after its package has been replaced on the host.

        Returns the cause and remedy of a problem, or None. The replacement package's install scripts may have converted
        the keystore or edited settings. Detecting that takes a test start, which runs only if `rehearse` is true.
        """
        agent = self._driver.get_agent(node)
        unit = self._driver.get_unit(node)
        release = self._driver.get_release(node)
        package = str(release.engine)
        version = str(release.version)
        try:
            await agent.require_restorable(unit, version)
            if not rehearse or installed.kind == "archive" or installed.package != package:
                return None
            with track_activity(
                node.name, f"rehearsing the start with {package}:{version}, which is no longer installed"
            ):
                await self._stager.stage_package(node, installed.kind, package, version)
                result = await self._driver.make_rehearser(node).rehearse_start(unit, package, version, {})
        except HostUnreachableError:
            raise
        except DriverError as error:
            return error.cause, error.remedy or "fix that"
        if result.starts is not False:
            return None
        cause = f"{version} no longer starts with the node's files: {result.cause}"
        return cause, "restore the files that were changed when its package was replaced"

    async def inspect_startup(self, nodes: Collection[Node]) -> Mapping[str, HostReport]:
        async def inspect_node(node: Node) -> HostReport:
            agent = self._driver.get_host_agent(node.address)  # no retries, because the host may be down
            try:
                with track_activity(node.name, "checking the requirements for its next start"):
                    report = await agent.inspect_startup(self._driver.get_unit(node))
                    return await self._classify_certificates(node, report)
            except MissingProgramsError as error:
                return HostReport(unreachable_reason=error.message, missing_programs=error.missing)
            except AgentMismatchError:  # an unreachable host only gets a warning
                raise
            except DriverError as error:
                return HostReport(unreachable_reason=error.explanation)

        return {
            node.name: report for node, report in zip(nodes, await map_concurrently(nodes, inspect_node), strict=True)
        }

    async def rehearse_restart(
        self, nodes: Collection[Node], reports: Mapping[str, HostReport]
    ) -> Mapping[str, Rehearsal]:
        host_locks = defaultdict[str, asyncio.Lock](asyncio.Lock)

        async def rehearse_node(node: Node) -> Rehearsal:
            report = reports[node.name]
            if missing := report.missing_programs.select(Purpose.REHEARSAL):
                return Rehearsal(starts=None, cause=f"the host is missing {', '.join(missing)}")
            rehearse = partial(
                self._driver.make_rehearser(node).rehearse_start,
                self._driver.get_unit(node),
                str(self._driver.get_release(node).engine),
                report.installed.version,
                {},
            )
            async with host_locks[node.address]:
                with track_activity(node.name, "rehearsing the restart") as activity:
                    rehearsal = await run_restart_rehearsal(lambda metadata: rehearse(metadata=metadata))
                    return activity.report_rehearsal(rehearsal)

        startable = [node for node in nodes if self._can_rehearse_restart(node, reports[node.name])]
        results = await map_concurrently(startable, rehearse_node)
        return {node.name: result for node, result in zip(startable, results, strict=True)}

    def _can_rehearse_restart(self, node: Node, report: HostReport) -> bool:
        """Return False in the cases that `node_can_start` reports."""
        return not (
            report.unreachable_reason or report.masked or self._driver.is_version_replaced(node, report.installed)
        )

    async def _rehearse_upgrade(self, node: Node, report: HostReport, image: Image) -> Rehearsal:
        """Test-start a copy of the node with the image and its translated configuration."""
        try:
            changes = await self._config_planner.plan_upgrade_changes(node, image, report)
        except HostUnreachableError:
            raise
        except DriverError as error:  # the file needs an operator's decision
            return Rehearsal(starts=False, cause=error.explanation)
        files = {name: change.content for name, change in changes.items()}
        current = None if self._driver.is_version_replaced(node, report.installed) else report.installed.version
        result = await run_upgrade_rehearsal(
            self._driver.make_rehearser(node), self._driver.get_unit(node), current, image, files
        )
        return replace(result, diffs=tuple(change.diff for change in changes.values() if change.diff))
