"""Downloads and uploads that a host needs before its node stops."""

import asyncio
from dataclasses import dataclass, field
from pathlib import Path

from shardlift.errors import DriverError
from shardlift.hosts.activity import track_activity
from shardlift.hosts.agent.systemd import PART_BYTES
from shardlift.hosts.configuration.jvm_options import JVM_OPTIONS_FILE
from shardlift.hosts.configuration.log4j import LOG4J_FILE
from shardlift.hosts.protocol import (
    HostUnreachableError,
)
from shardlift.hosts.ssh.config_changes import UnitConfigPlanner
from shardlift.hosts.ssh.original_release import OriginalReleases
from shardlift.hosts.ssh.unit_access import UnitAccess
from shardlift.images.archive import compute_file_sha256
from shardlift.images.store import ImageStore
from shardlift.model import Image, InstalledPackage, Node

RELEASE_FILES = frozenset({"deb", "rpm", "tar"})


@dataclass(eq=False, repr=False)
class ReleaseStager:
    """Puts releases and plugins into the host agent's staging directory."""

    _driver: UnitAccess
    _images: ImageStore
    _originals: OriginalReleases
    _config_planner: UnitConfigPlanner
    package_kinds: dict[str, str] = field(default_factory=dict)  # deb, rpm or archive, by node

    async def stage_release(self, image: Image, node: Node) -> None:
        package = str(image.engine)
        version = str(image.version)
        unit = self._driver.get_unit(node)
        with track_activity(node.name, f"downloading {image.reference}"):
            kind = self.package_kinds[node.name] = (
                await self._driver.get_agent(node).fetch_installed_package(unit)
            ).kind
            staged = await self._driver.get_agent(node).list_staged_files(package, version)
            names = (
                {name for of, name in self._images.extras.list_files(package) if of == version} - staged - RELEASE_FILES
            )
            if names:
                names &= {plugin.name for plugin in await self._driver.get_agent(node).list_plugins(unit)}
            files = {name: self._images.extras.find(image.reference, name) for name in names}
            if not staged & RELEASE_FILES:
                if kind == "archive":
                    files["tar"] = await asyncio.to_thread(self._images.pull_tar_archive, image)
                else:
                    await self.stage_package(node, kind, package, version)
            for name, path in files.items():
                if path is not None:
                    await self.upload_file(node, (package, version, name), path)
            # The host may have to decompress the whole release for these files. No stopped node should wait for that.
            for name in (JVM_OPTIONS_FILE, LOG4J_FILE) if kind == "archive" else (JVM_OPTIONS_FILE,):
                await self._config_planner.read_default_config(node, image.version, name)

    async def stage_originals(self, image: Image, node: Node) -> None:
        """Stage what the agent needs of the installed release to identify the operator's changes."""
        agent = self._driver.get_agent(node)
        unit = self._driver.get_unit(node)
        installed = await agent.fetch_installed_package(unit)
        if installed.package != image.engine or installed.version == str(image.version):
            return
        if installed.kind == "archive":
            await self._originals.stage_archive(agent, installed)
            return
        if await agent.stage_trust_store(unit) and await self._stage_installed_package(node, installed):
            await agent.stage_trust_store(unit)
        if (
            LOG4J_FILE in self._config_planner.list_mergeable_files(node, image, installed.kind)
            and await agent.stage_default_config(unit, LOG4J_FILE)
            and await self._stage_installed_package(node, installed)
        ):
            await agent.stage_default_config(unit, LOG4J_FILE)

    async def stage_original_units(self, node: Node, installed: InstalledPackage) -> None:
        """Stage the originals of the package's edited units, if that package is available."""
        if await self._stage_installed_package(node, installed):
            await self._driver.get_agent(node).stage_original_units(self._driver.get_unit(node))

    async def _stage_installed_package(self, node: Node, installed: InstalledPackage) -> bool:
        """Stage the package, or return False if it is available nowhere, which the check reports."""
        is_added = self._images.extras.find(f"{installed.package}:{installed.version}", installed.kind) is not None
        if (
            not is_added
            and installed.version
            not in (await self._driver.get_agent(node).inspect_host(self._driver.get_unit(node))).offered
        ):
            return False
        with track_activity(node.name, f"downloading {installed.package}:{installed.version} for its original files"):
            await self.stage_package(node, installed.kind, installed.package, installed.version)
        return True

    async def stage_package(self, node: Node, kind: str, package: str, version: str) -> None:
        """Download a package on the host. If that fails, upload the copy that the operator added to Shardlift."""
        try:
            await self._driver.get_agent(node).stage_package(package, version)
        except HostUnreachableError:
            raise
        except DriverError:
            path = self._images.extras.find(f"{package}:{version}", kind)
            if path is None:
                raise
            await self.upload_file(node, (package, version, kind), path)

    async def upload_file(self, node: Node, file: tuple[str, str, str], path: Path) -> None:
        """Upload a file in parts. After a lost connection, the current part is sent again.

        `file` is the `(package, version, name)` tuple by which the host agent identifies the upload.
        """
        part = 0
        with path.open("rb") as source:
            while content := await asyncio.to_thread(source.read, PART_BYTES):
                await self._driver.get_agent(node).upload_part(*file, part, content)
                part += 1
        sha256 = await asyncio.to_thread(compute_file_sha256, path)
        await self._driver.get_agent(node).finish_upload(*file, sha256)
