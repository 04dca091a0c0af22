"""The original files of an installed release, which show what the operator has changed in the engine's home.

A package manager has their digests. For an archive installation, they come from the archive in Shardlift's images.
"""

import asyncio
import hashlib
import tarfile
import zipfile
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import lru_cache
from pathlib import Path, PurePosixPath

from shardlift.errors import DriverError, NotFoundError
from shardlift.hosts.agent.systemd import PART_BYTES, HostAgent
from shardlift.hosts.protocol import HostUnreachableError
from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from shardlift.messages.remedy import advise
from shardlift.model import HostReport, InstalledPackage
from shardlift.model.home_files import TRUST_STORE, HomeChanges


@dataclass(frozen=True, slots=True)
class OriginalArchive:
    """An archive's manifest (see `shell/home_files.sh`), and its JDK's trust store, which is empty without a JDK."""

    manifest: bytes
    trust_store: bytes


@dataclass(frozen=True, slots=True)
class OriginalReleases:
    """Supplies the host agent with the original files."""

    catalog: ImageCatalog
    images: ImageStore
    _read_lock: asyncio.Lock = field(default_factory=asyncio.Lock)  # all nodes wait for one pass over an archive

    async def find_changes(self, agent: HostAgent, report: HostReport) -> HomeChanges:
        """Compare a node's home directory with its release. A failure is reported as unchecked."""
        try:
            return await self._compare(agent, report)
        except HostUnreachableError:
            raise
        except DriverError as error:
            return HomeChanges(unchecked=error.cause, remedy=error.remedy or "fix that, and check again")

    async def _compare(self, agent: HostAgent, report: HostReport) -> HomeChanges:
        installed = report.installed
        if installed.kind != "archive":
            changes = await agent.find_home_changes(report.unit)
            can_stage = (
                installed.version in report.offered or (installed.version, installed.kind) in report.uploadable_files
            )
            return replace(changes, has_original=can_stage) if changes.has_original is None else changes
        archive = await self._read_archive(installed)
        if archive is None:
            return HomeChanges(
                unchecked=f"Shardlift does not have the original archive of {installed.package} {installed.version}",
                remedy=advise("add the archive that the node was installed from: `shardlift image add FILE`"),
            )
        changes = await agent.find_home_changes(report.unit, archive.manifest)
        return replace(changes, has_original=bool(archive.trust_store))

    async def stage_archive(self, agent: HostAgent, installed: InstalledPackage) -> None:
        """Upload the manifest and the trust store of an installed archive, if Shardlift has that archive."""
        archive = None
        with suppress(DriverError):  # the check reports the files as unchecked
            archive = await self._read_archive(installed)
        if archive is None:
            return
        for name, content in (("manifest", archive.manifest), ("cacerts", archive.trust_store)):
            await agent.upload_part(installed.package, installed.version, name, 0, content)
            await agent.finish_upload(installed.package, installed.version, name, hashlib.sha256(content).hexdigest())

    async def _read_archive(self, installed: InstalledPackage) -> OriginalArchive | None:
        try:
            image = self.catalog.find(f"{installed.package}:{installed.version}")
        except NotFoundError:
            return None
        if not image.path and not self.images.is_pulled(image):  # a check downloads nothing
            return None
        async with self._read_lock:
            path = await asyncio.to_thread(self.images.pull, image)
            try:
                return await asyncio.to_thread(read_original_archive, path)
            except (OSError, EOFError, tarfile.TarError) as error:
                raise DriverError(
                    f"Shardlift cannot read its archive of {image.reference}: {error}",
                    remedy=advise("delete {}, and add the archive again: `shardlift image add FILE`", path),
                ) from None


@lru_cache(maxsize=4)  # the file is named after its digest
def read_original_archive(path: Path) -> OriginalArchive | None:
    """Read a vendor's tar archive. Return None for a zip file, which is a minimal distribution."""
    if zipfile.is_zipfile(path) and not tarfile.is_tarfile(path):
        return None
    lines = []
    trust_store = b""
    with tarfile.open(path) as archive:
        for member in archive:
            name = "/".join(PurePosixPath(member.name).parts[1:])
            source = archive.extractfile(member) if member.isfile() or member.islnk() else None
            digest = hashlib.sha256()
            while source and (content := source.read(PART_BYTES)):
                digest.update(content)
                if name == TRUST_STORE:
                    trust_store = content
            if name and name.isprintable():
                lines.append(f"{digest.hexdigest() if source else '-'} {name}\n")
    return OriginalArchive("".join(lines).encode(), trust_store)
