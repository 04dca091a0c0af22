"""The configuration changes that a systemd-managed node needs for another release."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from functools import partial

from shardlift.hosts.configuration.change import ConfigChange
from shardlift.hosts.configuration.jvm_options import JVM_OPTIONS_FILE, merge_defaults
from shardlift.hosts.configuration.log4j import LOG4J_FILE
from shardlift.hosts.configuration.translation import translate_settings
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
            _predict_java_version(await self._driver.get_agent(node).inspect_host(self._driver.get_unit(node)), image)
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


def _predict_java_version(report: HostReport, image: Image) -> int:
    """Predict the Java feature release, such as 17, that will run the node after the upgrade.

    A node that uses the host's JVM keeps that version. For a bundled JDK, the newest version that the image supports is
    assumed, so that the result is the same before and after the installation.
    """
    if report.java.startswith(f"{report.home}/jdk/"):
        return image.java_max
    release = report.java_version.removeprefix("1.").partition(".")[0]
    return int(release) if release.isdecimal() else image.java_max
