"""The configuration changes that a systemd-managed node needs for another release."""

import asyncio
from collections.abc import Collection
from dataclasses import replace
from functools import partial

from shardlift.errors import DriverError
from shardlift.hosts.configuration.change import ConfigChange
from shardlift.hosts.configuration.edit_forecast import (
    MERGED_FILES,
    add_predicted_edits,
    list_edits,
    predict_java_version,
)
from shardlift.hosts.configuration.jvm_options import JVM_OPTIONS_FILE, merge_defaults
from shardlift.hosts.configuration.log4j import LOG4J_FILE
from shardlift.hosts.configuration.translation import translate_settings
from shardlift.hosts.protocol import HostUnreachableError
from shardlift.hosts.ssh.unit_access import UnitAccess, to_release
from shardlift.model import HostReport, Image, Node, Version


class UnitConfigPlanner:
    """Computes configuration changes without writing them."""

    def __init__(self, driver: UnitAccess) -> None:
        self._driver = driver
        self._defaults: dict[tuple[str, Version, str], bytes] = {}  # packaged default files, by node

    async def plan_config_changes(self, node: Node, image: Image, keeps: Collection[str]) -> dict[str, ConfigChange]:
        """Return the configuration changes that the node needs for the image, by file name.

        Both the rehearsal and the upgrade use this result. Files that are already up to date are omitted. `keeps` lists
        the default configuration files that no package manager replaces, so the new defaults are merged into them here.
        """
        source = self._driver.get_release(node)
        settings = f"{image.engine}.yml"
        changes: dict[str, ConfigChange] = {}
        for name in (settings, *keeps):
            content = await self._driver.read_config_file(node, name)
            if content is None:
                continue
            if name == settings:
                change = await asyncio.to_thread(translate_settings, content, source, to_release(image))
            else:
                change = await self._merge_defaults(node, image, name, content)
            changes |= {name: change} if change.content != content else {}
        return changes

    async def plan_upgrade_changes(self, node: Node, image: Image, report: HostReport) -> dict[str, ConfigChange]:
        """Return `plan_config_changes` for a host on which the image is not installed yet."""
        edited = [path.removeprefix(f"{report.config}/") for path in report.edited]
        keeps = self.list_files_to_merge(node, image, report.installed.kind, edited)
        return await self.plan_config_changes(node, image, keeps)

    async def add_edits(self, node: Node, image: Image, report: HostReport) -> HostReport:
        """Return the report with the node's files and their edits, which are exact if the image is staged."""
        if report.installed.package != image.engine:  # the check blocks
            return report
        source = self._driver.get_release(node)
        is_merged = report.installed.kind == "archive" or f"{report.config}/{JVM_OPTIONS_FILE}" in report.edited
        names = (f"{source.engine}.yml", *[JVM_OPTIONS_FILE] * is_merged)
        try:
            files = {name: content for name in names if (content := await self._driver.read_config_file(node, name))}
            report = replace(report, config_files=files)
            if await self.read_default_config(node, image.version, JVM_OPTIONS_FILE) is not None:
                changes = await self.plan_upgrade_changes(node, image, report)
                merged = [name for name in MERGED_FILES if name in changes and changes[name].diff]
                return replace(
                    report, config_edits={image.version: list_edits(changes, merged, report.symlinked_files)}
                )
        except HostUnreachableError:
            raise
        except DriverError:
            pass  # a file is unreadable, or needs the operator's decision, which the prediction reports
        return await asyncio.to_thread(add_predicted_edits, report, source, (image,))

    def list_mergeable_files(self, node: Node, image: Image, kind: str) -> tuple[str, ...]:
        """Return the files into which the image's defaults are merged, unless a package manager replaces them.

        The logging configuration needs its original, for which the host downloads the installed package again. Only a
        new major version is worth that.
        """
        is_major = self._driver.get_release(node).version.major != image.version.major
        return (JVM_OPTIONS_FILE, LOG4J_FILE) if kind == "archive" or is_major else (JVM_OPTIONS_FILE,)

    def list_files_to_merge(self, node: Node, image: Image, kind: str, edited: Collection[str]) -> tuple[str, ...]:
        """Return those of `list_mergeable_files` that no package manager will replace."""
        return tuple(
            name for name in self.list_mergeable_files(node, image, kind) if kind == "archive" or name in edited
        )

    async def _merge_defaults(self, node: Node, image: Image, name: str, content: bytes) -> ConfigChange:
        """Merge the image's defaults into a configuration file, keeping the operator's changes."""
        source = self._driver.get_release(node)
        old = await self.read_default_config(node, source.version, name)
        if old is None and name == LOG4J_FILE:  # only the original shows which lines are the operator's
            return ConfigChange(content, "", ())
        new = await self.read_default_config(node, image.version, name)
        fit = partial(merge_defaults, name, content, new, old=source if old is None else old)
        oldest = fit(image.java_min)
        newest = fit(image.java_max)
        if oldest == newest:  # query the host's Java version only if it affects the result
            return newest
        return fit(
            predict_java_version(await self._driver.get_agent(node).inspect_host(self._driver.get_unit(node)), image)
        )

    async def read_default_config(self, node: Node, version: Version, name: str) -> bytes | None:
        unit = self._driver.get_unit(node)
        package = str(self._driver.get_release(node).engine)
        file = node.name, version, name
        content = self._defaults.get(file) or await self._driver.get_agent(node).read_default_config(
            unit, package, str(version), name
        )
        if content:
            self._defaults[file] = content
        return content
