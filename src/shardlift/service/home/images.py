"""Image archives in the state directory: downloads with progress reporting, and files added by the owner."""

import asyncio
from collections.abc import Iterable, Mapping
from pathlib import Path

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.config.settings import Settings
from shardlift.config.state_dir import prepare_state_dir
from shardlift.errors import UsageError
from shardlift.images.catalog import ImageCatalog
from shardlift.images.extras import Extras, identify_extra_file
from shardlift.model import EngineKind, Image
from shardlift.operations import Progress
from shardlift.releases.references import resolve_release_reference
lazy from shardlift.images.releases import fetch_published_releases, select_newer_releases
lazy from shardlift.images.store import ImageStore

# Limit concurrent pulls: each occupies a thread of the small pool that also stops and starts nodes during upgrades.
_PULLS_MAX = 2


@deny_by_default
class ImageFiles:
    """The image archives and unpacked engines in the state directory."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._pulls = asyncio.Semaphore(_PULLS_MAX)

    @needs_permission(Permission.READ)
    async def list_pulled_image_ids(self, images: Iterable[Image]) -> frozenset[str]:
        """Return the IDs of the images that are available locally, as a verified archive or an unpacked engine."""

        def read() -> frozenset[str]:
            store = self._open_image_store()
            return frozenset(image.id for image in images if store.is_pulled(image))

        return await asyncio.to_thread(read)

    @needs_permission(Permission.PULL_IMAGES)
    async def pull(self, image: Image, report: Progress) -> None:
        """Download, verify and unpack the image if it is not available locally. Raises DriverError."""
        report.set_stage("waiting for other downloads")
        async with self._pulls:
            report.set_stage(f"pulling {image.reference}")
            store = await asyncio.to_thread(self._open_image_store)
            await asyncio.to_thread(store.pull, image, report.report_download)
            report.set_stage(f"unpacking {image.reference}")
            await asyncio.to_thread(store.unpack, image)

    @needs_permission(Permission.PULL_IMAGES)
    async def fetch_newer_releases(self, images: Iterable[Image]) -> tuple[str, ...]:
        """Return the newer releases in the repository that are not among `images`, such as `opensearch:3.8.0`."""

        def read() -> tuple[str, ...]:
            references = []
            for engine in EngineKind:
                known = [image.version for image in images if image.engine is engine]
                references += [
                    f"{engine}:{release}" for release in select_newer_releases(fetch_published_releases(engine), known)
                ]
            return tuple(references)

        return await asyncio.to_thread(read)

    @needs_permission(Permission.ADD_IMAGES)
    async def add(self, file: str, description: str | None) -> Image:
        """Add an archive, or an image described by a TOML file, to the catalog. Raises UsageError.

        A package or plugin is attached to the image that it belongs to.

        Only the owner of the state directory may do this, because Shardlift reads the file with its own permissions and
        engines will execute its contents.
        """
        set_audit_action("image.add", subject=file[-128:])
        if not Path(file).is_absolute():
            raise UsageError("the path is not absolute", field="file", value=file, remedy="start it with /")

        def add() -> Image:
            prepare_state_dir(self._settings.home)
            try:
                return self._add_file(Path(file), description)
            except OSError as error:
                raise UsageError(
                    f"the server cannot use the file {file}: {error.strerror or error}",
                    field="file",
                    value=file,
                    remedy="check that the server's user can read it, and that the disk has free space",
                ) from None

        return await asyncio.to_thread(add)

    def _add_file(self, file: Path, description: str | None) -> Image:
        catalog = ImageCatalog(self._settings.images_path)
        extra = identify_extra_file(file) if file.is_file() else None
        if extra is None:
            return catalog.add(file, description=description)
        # A package needs no archive.
        image = resolve_release_reference(extra.reference, catalog.list_images()) or catalog.find(extra.reference)
        Extras(self._settings.images_path).store_file(extra, file)
        return image

    @needs_permission(Permission.READ)
    async def list_packages_and_plugins(self, images: Iterable[Image]) -> Mapping[str, tuple[str, ...]]:
        """Return the packages and plugins that Shardlift can send to hosts, by image ID."""

        def read() -> Mapping[str, tuple[str, ...]]:
            available = {
                str(engine): Extras(self._settings.images_path).list_files(str(engine)) for engine in EngineKind
            }
            return {
                image.id: tuple(name for version, name in available[str(image.engine)] if version == str(image.version))
                for image in images
            }

        return await asyncio.to_thread(read)

    def _open_image_store(self) -> ImageStore:
        return ImageStore(self._settings.images_path)
