"""The archives of images in this home: fetched with progress, and added by the owner of the home."""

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

# Each pull occupies a thread. The same few threads stop and start the nodes of an upgrade, which must not wait.
_PULLS_MAX = 2


@guarded
class ImageFiles:
    """Archives and unpacked engines of this home."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._pulls = asyncio.Semaphore(_PULLS_MAX)

    @needs(Right.READ)
    async def pulled(self, images: Iterable[Image]) -> frozenset[str]:
        """Return the ids of those images whose verified archive or engine is here."""

        def read() -> frozenset[str]:
            store = self._store()
            return frozenset(image.id for image in images if store.is_pulled(image))

        return await asyncio.to_thread(read)

    @needs(Right.PULL_IMAGES)
    async def pull(self, image: Image, report: Progress) -> None:
        """Fetch, verify and unpack the image, unless it is here. Raises DriverError."""
        report.stage("waiting for other downloads")
        async with self._pulls:
            report.stage(f"pulling {image.reference}")
            store = await asyncio.to_thread(self._store)
            await asyncio.to_thread(store.pull, image, report.downloaded)
            report.stage(f"unpacking {image.reference}")
            await asyncio.to_thread(store.unpack, image)

    @needs(Right.PULL_IMAGES)
    async def newer(self, images: Iterable[Image]) -> tuple[str, ...]:
        """Return the releases that the repository lists and these images lack, such as `opensearch:3.8.0`."""

        def read() -> tuple[str, ...]:
            from shardlift.images.releases import listed_releases, newer_releases  # noqa: PLC0415  (as in `_store`)

            found = []
            for engine in EngineKind:
                known = [image.version for image in images if image.engine is engine]
                found += [f"{engine}:{release}" for release in newer_releases(listed_releases(engine), known)]
            return tuple(found)

        return await asyncio.to_thread(read)

    @needs(Right.ADD_IMAGES)
    async def add(self, file: str, description: str | None) -> Image:
        """Add the archive, or the image that a TOML file describes, to the catalogue. Raises UsageError.

        A package or a plugin joins the image that it belongs to.

        Engines will run what the file holds, and Shardlift reads it with its own rights. So only the owner of the home
        may name it.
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
        """Return the packages and plugins that Shardlift can send to hosts, by the id of their image."""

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
