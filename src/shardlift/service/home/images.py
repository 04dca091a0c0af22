"""Image archives in the state directory: downloads with progress reporting, and files added by the owner."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from shardlift.access.audit import note
from shardlift.access.rights import Right, guarded, needs
from shardlift.config.home import prepare_home
from shardlift.config.settings import Settings
from shardlift.errors import UsageError
from shardlift.images.catalogue import Catalogue
from shardlift.images.extras import Extras, read_extra
from shardlift.model import EngineKind, Image
from shardlift.releases.plain import host_release
from shardlift.service.operations import Progress

if TYPE_CHECKING:
    from shardlift.images.store import ImageStore

# Limit concurrent pulls: each occupies a thread of the small pool that also stops and starts nodes during upgrades.
_PULLS_MAX = 2


@guarded
class ImageFiles:
    """The image archives and unpacked engines in the state directory."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._pulls = asyncio.Semaphore(_PULLS_MAX)

    @needs(Right.READ)
    async def pulled(self, images: Iterable[Image]) -> frozenset[str]:
        """Return the IDs of the images that are available locally, as a verified archive or an unpacked engine."""

        def read() -> frozenset[str]:
            store = self._store()
            return frozenset(image.id for image in images if store.is_pulled(image))

        return await asyncio.to_thread(read)

    @needs(Right.PULL_IMAGES)
    async def pull(self, image: Image, report: Progress) -> None:
        """Download, verify and unpack the image if it is not available locally. Raises DriverError."""
        report.stage("waiting for other downloads")
        async with self._pulls:
            report.stage(f"pulling {image.reference}")
            store = await asyncio.to_thread(self._store)
            await asyncio.to_thread(store.pull, image, report.downloaded)
            report.stage(f"unpacking {image.reference}")
            await asyncio.to_thread(store.unpack, image)

    @needs(Right.PULL_IMAGES)
    async def newer(self, images: Iterable[Image]) -> tuple[str, ...]:
        """Return the newer releases in the repository that are not among `images`, such as `opensearch:3.8.0`."""

        def read() -> tuple[str, ...]:
            from shardlift.images.releases import listed_releases, newer_releases  # noqa: PLC0415  (slow import)

            found = []
            for engine in EngineKind:
                known = [image.version for image in images if image.engine is engine]
                found += [f"{engine}:{release}" for release in newer_releases(listed_releases(engine), known)]
            return tuple(found)

        return await asyncio.to_thread(read)

    @needs(Right.ADD_IMAGES)
    async def add(self, file: str, description: str | None) -> Image:
        """Add an archive, or an image described by a TOML file, to the catalog. Raises UsageError.

        A package or plugin is attached to the image that it belongs to.

        Only the owner of the state directory may do this, because Shardlift reads the file with its own permissions and
        engines will execute its contents.
        """
        note("image.add", subject=file[-128:])
        if not Path(file).is_absolute():
            raise UsageError("the path is not absolute", field="file", value=file, remedy="start it with /")

        def add() -> Image:
            prepare_home(self._settings.home)
            try:
                return self._add(Path(file), description)
            except OSError as error:
                raise UsageError(
                    f"the server cannot use the file {file}: {error.strerror or error}",
                    field="file",
                    value=file,
                    remedy="check that the server's user can read it, and that the disk has free space",
                ) from None

        return await asyncio.to_thread(add)

    def _add(self, file: Path, description: str | None) -> Image:
        catalogue = Catalogue(self._settings.images_path)
        extra = read_extra(file) if file.is_file() else None
        if extra is None:
            return catalogue.add(file, description=description)
        # A package needs no archive.
        image = host_release(extra.reference, catalogue.all()) or catalogue.find(extra.reference)
        Extras(self._settings.images_path).keep(extra, file)
        return image

    @needs(Right.READ)
    async def extras(self, images: Iterable[Image]) -> Mapping[str, tuple[str, ...]]:
        """Return the packages and plugins that Shardlift can send to hosts, by image ID."""

        def read() -> Mapping[str, tuple[str, ...]]:
            there = {str(engine): Extras(self._settings.images_path).all(str(engine)) for engine in EngineKind}
            return {
                image.id: tuple(name for version, name in there[str(image.engine)] if version == str(image.version))
                for image in images
            }

        return await asyncio.to_thread(read)

    def _store(self) -> ImageStore:
        from shardlift.images.store import ImageStore  # noqa: PLC0415  (slow to import, and commands rarely need it)

        return ImageStore(self._settings.images_path)
