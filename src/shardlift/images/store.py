"""Local image storage: archives by digest, and unpacked engines by image ID. Both are created atomically."""

import errno
import json
import os
import shutil
import tempfile
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from filelock import Timeout

from shardlift.config.state_dir import (
    PRIVATE_DIR_MODE,
    create_file_lock,
    flush_tree,
    make_dirs,
    rename_durably,
    validate_path_component,
)
from shardlift.errors import BusyError, DriverError
from shardlift.images.archive import compute_file_sha256, measure_unpacked_size, unpack_archive
from shardlift.images.download import Progress, fetch_archive, find_cached_archive, link_or_copy
from shardlift.images.extras import Extras
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, Image, Version

MARKER = ".shardlift-image"
_LOCK_TIMEOUT_S = 3600
_SPARE_BYTES = 64 * 1024**2


@dataclass(frozen=True, slots=True)
class UnpackedImage:
    """An unpacked engine, as described by its marker file. It can be started without the catalog."""

    id: str
    engine: EngineKind
    version: Version
    java_min: int
    java_max: int
    display_name: str
    path: Path
    java_module: str | None = None

    @property
    def reference(self) -> str:
        return f"{self.engine}:{self.version}"


class ImageStore:
    """Archives and unpacked engines under `images_path`.

    Multiple processes can pull and unpack concurrently. Each image has a lock, so the work is done only once. Both
    steps end with a rename, so partial files are never visible.
    """

    def __init__(self, images_path: Path, *, cache: Path | None = None) -> None:
        """Initialize the store. `cache` is a directory of downloaded archives, by default SHARDLIFT_IMAGE_CACHE."""
        self._root = images_path
        named = os.environ.get("SHARDLIFT_IMAGE_CACHE")
        self._cache = cache or (Path(named) if named else None)
        self.extras = Extras(images_path)

    def get_archive_path(self, image: Image) -> Path:
        return self._root / "archives" / validate_path_component(image.sha256, "sha256")

    def get_engine_path(self, image_id: str) -> Path:
        return self._root / "engines" / validate_path_component(image_id, "image")

    def is_pulled(self, image: Image) -> bool:
        """Return whether this host has the verified archive, or the engine unpacked from it."""
        return image.sha256 != "" and (self.get_archive_path(image).is_file() or self.is_unpacked(image))

    def is_unpacked(self, image: Image) -> bool:
        return _read_marker(self.get_engine_path(image.id)).get("sha256") == image.sha256

    def load_unpacked_image(self, image_id: str) -> UnpackedImage:
        """Return the unpacked image with this ID. Raises DriverError if it is not unpacked."""
        path = self.get_engine_path(image_id)
        marker = _read_marker(path)
        if not marker:
            raise DriverError(
                f"the image {image_id} is not unpacked at {path} on this host",
                remedy=advise("pull the image with `shardlift image pull`"),
            )
        return UnpackedImage(
            id=image_id,
            engine=EngineKind(str(marker["engine"])),
            version=Version.parse(str(marker["version"])),
            java_min=int(str(marker["java_min"])),
            java_max=int(str(marker["java_max"])),
            display_name=str(marker["display_name"]),
            path=path,
            java_module=str(module) if (module := marker.get("java_module")) else None,
        )

    def pull(self, image: Image, progress: Progress | None = None) -> Path:
        """Return the verified archive, and download it if it is missing. Raises DriverError if that fails."""
        if not image.sha256:
            raise DriverError(
                f"the catalog has no archive for {image.reference}",
                remedy=advise("download the vendor's archive for Linux, and run `shardlift image add FILE`"),
            )
        target = self.get_archive_path(image)
        with self._lock_image(image):
            if not target.is_file():
                self._pull(image, target, progress)
        if progress is not None:
            size = target.stat().st_size
            progress(size, size)
        return target

    def pull_tar_archive(self, image: Image) -> Path:
        """Pull and verify the image's archive for use on remote hosts.

        Raises DriverError if it is a zip file, because remote hosts can unpack only tar archives.
        """
        archive = self.pull(image)
        if zipfile.is_zipfile(archive):
            raise DriverError(
                f"the archive of {image.reference} is a minimal distribution, and is not suitable for servers",
                remedy=advise("download the vendor's .tar.gz for Linux, and run `shardlift image add FILE`"),
            )
        return archive

    def unpack(self, image: Image) -> Path:
        """Return the engine directory, unpacking the pulled archive if necessary.

        The digest is verified again, because the archive may have been downloaded long ago.
        """
        target = self.get_engine_path(image.id)
        if self.is_unpacked(image):
            return target
        with self._lock_image(image):
            if not self.is_unpacked(image):
                self._unpack(image, target)
        return target

    def _pull(self, image: Image, target: Path, progress: Progress | None) -> None:
        self._require_disk_space(image.size_bytes, image)
        cached_file = find_cached_archive(image, self._cache) if self._cache is not None else None
        with self._create_temp_dir(image) as scratch:
            fresh = scratch / "archive"
            if cached_file is not None and compute_file_sha256(cached_file) == image.sha256:
                link_or_copy(cached_file, fresh)
            else:
                fetch_archive(image, fresh, progress)
            _verify_digest(image, fresh)
            make_dirs(target.parent, PRIVATE_DIR_MODE)
            with fresh.open("rb") as written:
                os.fsync(written.fileno())
            fresh.replace(target)

    def _unpack(self, image: Image, target: Path) -> None:
        archive = self.get_archive_path(image)
        if not archive.is_file():
            raise DriverError(
                f"this host has no archive of {image.reference}",
                remedy=advise("run `shardlift image pull {}`", image.reference),
            )
        _verify_digest(image, archive)
        self._require_disk_space(measure_unpacked_size(archive), image)
        with self._create_temp_dir(image) as scratch:
            fresh = scratch / "engine"
            unpack_archive(archive, fresh)
            marker = {
                "id": image.id,
                "sha256": image.sha256,
                "engine": str(image.engine),
                "version": str(image.version),
                "java_min": image.java_min,
                "java_max": image.java_max,
                "display_name": image.display_name,
                "java_module": image.java_module,
            }
            (fresh / MARKER).write_text(json.dumps(marker), "utf-8")
            (fresh / MARKER).chmod(0o644)
            make_dirs(target.parent)
            if target.exists():  # without a marker: not ours, or made by a version of Shardlift that wrote no marker
                shutil.rmtree(target)
            flush_tree(fresh)
            rename_durably(fresh, target)

    @contextmanager
    def _lock_image(self, image: Image) -> Iterator[None]:
        """Hold the image's inter-process lock. File system errors are converted to DriverError."""
        name = validate_path_component(image.id, "image")
        try:
            make_dirs(self._root)
            make_dirs(self._root / "cache", PRIVATE_DIR_MODE)
            with create_file_lock(self._root / "cache" / f"{name}.lock").acquire(timeout=_LOCK_TIMEOUT_S):
                yield
        except Timeout:
            raise BusyError(
                f"another process has been pulling {image.reference} for {_LOCK_TIMEOUT_S} s",
                remedy="wait for it or stop it, then pull again",
            ) from None
        except OSError as error:
            full = error.errno in (errno.ENOSPC, errno.EDQUOT)
            raise DriverError(
                f"Shardlift cannot store {image.reference} in {self._root}: {error.strerror or error}",
                remedy="free up disk space, then pull again"
                if full
                else "correct the owner and permissions of that directory, then try again",
            ) from error

    @contextmanager
    def _create_temp_dir(self, image: Image) -> Iterator[Path]:
        """Yield a temporary directory for the image, after deleting any stale ones.

        The caller must hold the image's lock, which guarantees that no other process is using those directories.
        """
        cache_dir = self._root / "cache"
        for stale in cache_dir.glob(f"{image.id}.*.tmp"):
            if "." not in stale.name[len(image.id) + 1 : -len(".tmp")]:  # else it belongs to an image with a longer id
                shutil.rmtree(stale, ignore_errors=True)
        path = Path(tempfile.mkdtemp(prefix=f"{image.id}.", suffix=".tmp", dir=cache_dir))
        try:
            yield path
        finally:
            shutil.rmtree(path, ignore_errors=True)

    def _require_disk_space(self, size_bytes: int, image: Image) -> None:
        free = shutil.disk_usage(self._root).free
        if free < size_bytes + _SPARE_BYTES:
            raise DriverError(
                f"{image.reference} needs {size_bytes} bytes in {self._root}, but only {free} are free",
                remedy="free up disk space, or move SHARDLIFT_HOME to a larger disk",
            )


def _read_marker(path: Path) -> dict[str, object]:
    try:
        data = json.loads((path / MARKER).read_text("utf-8"))
    except OSError, ValueError:
        return {}
    return data if isinstance(data, dict) else {}


def _verify_digest(image: Image, file: Path) -> None:
    actual = compute_file_sha256(file)
    if actual == image.sha256:
        return
    file.unlink()
    raise DriverError(
        f"the archive of {image.reference} has the sha256 {actual} instead of {image.sha256}, so Shardlift deleted it",
        field="sha256",
        value=actual,
        remedy="pull again; if the digest still differs, the source does not have the catalog's file",
    )
