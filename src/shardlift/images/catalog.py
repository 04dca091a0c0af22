"""The catalog of engine images: the built-in ones from catalog.toml and those that users added."""

import json
import os
import re
import tomllib
import uuid
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from functools import cache
from importlib import resources
from pathlib import Path

import structlog
from filelock import Timeout
lazy import tomli_w

from shardlift.config.state_dir import create_file_lock, is_safe_path_component, make_dirs, write_private_file
from shardlift.config.text_files import decode_text, parse_toml
from shardlift.errors import BusyError, DriverError, NotFoundError, ShardliftError, UsageError
from shardlift.images.description import (
    load_image_from_archive,
    load_image_from_toml,
    parse_image_table,
    serialize_image,
)
from shardlift.messages.remedy import advise
from shardlift.model import Image
from shardlift.model.values import normalize_keyword
from shardlift.model.values.releases import find_similar_releases, is_release_match, normalize_release

_LOCK_TIMEOUT_S = 30
_ADDED = "added.toml"
_ADDED_PRIORITY = 1000
_SURROGATES = re.compile(r"\\\\|\\ud[89ab][0-9a-f]{2}\\ud[c-f][0-9a-f]{2}|(?P<lone>\\ud[89a-f][0-9a-f]{2})")
_Stamp = tuple[int, int, int] | None

_log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class _AddedImages:
    """The user-added images by ID, and their TOML tables. `old_ids` maps legacy IDs to current ones."""

    images: dict[str, Image] = field(default_factory=dict)
    old_ids: dict[str, str] = field(default_factory=dict)
    tables: list[dict[str, object]] = field(default_factory=list)
    problems: tuple[ShardliftError, ...] = ()


@cache
def _load_builtin_images() -> tuple[Image, ...]:
    text = resources.files("shardlift.images").joinpath("catalog.toml").read_text("utf-8")
    return tuple(parse_image_table(table, "the built-in catalog") for table in tomllib.loads(text)["image"])


class ImageCatalog:
    """All known images, most recommended first. Images added by other processes are picked up automatically.

    A version can have several images; `engine:version` refers to the first, which is the newest. IDs and display names
    are unique.
    """

    def __init__(self, images_path: Path) -> None:
        self._added_path = images_path / _ADDED
        self._added_file = str(self._added_path)
        self._shipped = _load_builtin_images()
        self._known: tuple[_Stamp, tuple[Image, ...], _AddedImages] | None = None

    def list_images(self) -> tuple[Image, ...]:
        """Return built-in and added images by descending priority, with the most recently added first among equals.

        An added image replaces a built-in one with the same ID.
        """
        return self._load_images()[0]

    def _load_images(self) -> tuple[tuple[Image, ...], _AddedImages]:
        stamp = self._read_file_stamp()  # before reading, so that the next call detects a concurrent write
        if self._known is None or self._known[0] != stamp:
            added = self._load_added_images()
            for problem in added.problems:
                _log.warning("image_unreadable", error=str(problem), remedy=problem.remedy)
            images = {image.id: image for image in (*self._shipped, *added.images.values())}
            newest_last = sorted(images.values(), key=lambda image: image.priority)
            self._known = (stamp, tuple(newest_last[::-1]), added)
        return self._known[1:]

    def _read_file_stamp(self) -> _Stamp:
        """Return the inode, mtime and size of the file that lists user-added images, or None if it is missing.

        The result is used to detect changes. Every write replaces the file and therefore produces a different result.
        """
        try:
            seen = os.stat(self._added_file)  # noqa: PTH116  (called at each poll; a Path is slower)
        except FileNotFoundError:
            return None
        return seen.st_ino, seen.st_mtime_ns, seen.st_size

    def normalize_reference(self, ref: str, engine: str = "") -> str:
        """Normalize user input as a release reference, unless it is an image's ID or display name."""
        images, added = self._load_images()
        ref = added.old_ids.get(ref, ref)
        if any(ref in (image.id, image.display_name, image.reference) for image in images):
            return ref
        named = normalize_release(ref, engine)
        keyword = normalize_keyword(ref)
        return (
            next((image.id for image in images if normalize_keyword(image.id) == keyword), ref)
            if named == ref
            else named
        )

    def find(self, ref: str) -> Image:
        """Return an image by ID, display name or release. Raises NotFoundError with suggestions if there is none.

        A partial version selects its newest release: `elasticsearch:9.2` is 9.2.8. A version without an engine selects
        the engine that has it, and raises UsageError if both do.
        """
        images, added = self._load_images()
        ref = self.normalize_reference(ref)
        for image in images:
            if ref in (image.id, image.display_name, image.reference):
                return image
        line = sorted(
            (image for image in images[::-1] if is_release_match(ref, image.reference)),
            key=lambda candidate: candidate.version,
        )
        newest = [*{image.engine: image for image in line}.values()]
        if len(newest) == 1:
            return newest[0]
        if newest:
            both = " or ".join(sorted(image.reference for image in newest))
            raise UsageError(f"{ref!r} could mean {both}", field="image", value=ref, remedy="also specify the engine")
        names = [*dict.fromkeys(image.reference for image in sorted(images, key=lambda candidate: candidate.version))]
        near = find_similar_releases(ref, names)
        hint = f"did you mean {' or '.join(near)}? " if near else ""
        hint = f"this unreadable entry may be the one you mean: {added.problems[0]}. " if added.problems else hint
        raise NotFoundError(
            f"the catalog has no image {ref!r}",
            field="image",
            value=ref,
            remedy=advise("{}`shardlift image list` lists all images", hint),
        )

    def add(self, file: Path, *, description: str | None = None, priority: int = _ADDED_PRIORITY) -> Image:
        """Add an image from a local archive or a TOML description. Adding the same image again has no effect.

        A TOML file sets one of `path`, `url` and `coordinates`. With `path`, the other fields are read from the
        archive; otherwise `engine`, `version` and `sha256` are required. Raises UsageError if the file is invalid.
        """
        if not file.is_file():
            raise UsageError(
                f"file {file} not found",
                field="file",
                value=str(file),
                remedy="specify an engine archive (.zip, .tar.gz), or a .toml file that describes one",
            )
        is_text = file.suffix.lower() == ".toml"
        image = (
            load_image_from_toml(file, priority) if is_text else load_image_from_archive(file, description, priority)
        )
        return self.save_image(self._merge_with_builtin(image))

    def save_image(self, image: Image) -> Image:
        """Save an image to the catalog. Raises UsageError if another image has its display name."""
        make_dirs(self._added_path.parent)
        try:
            with create_file_lock(Path(f"{self._added_path}.lock")).acquire(timeout=_LOCK_TIMEOUT_S):
                images, added = self._load_images()
                _require_unique_name(image, images)
                if added.problems and not added.tables:
                    raise added.problems[0]
                # A known image keeps its place and does not become the newest.
                tables = {str(table.get("id")): table for table in added.tables} | {image.id: serialize_image(image)}
                write_private_file(self._added_path, tomli_w.dumps({"image": list(tables.values())}))
        except Timeout:
            raise BusyError(
                f"another process has locked {self._added_path} for {_LOCK_TIMEOUT_S} s",
                remedy="wait for it or stop it, then try again",
            ) from None
        return image

    def _merge_with_builtin(self, image: Image) -> Image:
        """Return the built-in image with the same digest, or `image` if there is none.

        The result keeps the path, URL or Maven coordinates of `image`, so that it can be pulled offline.
        """
        twin = next((shipped for shipped in self._shipped if shipped.sha256 == image.sha256), None)
        if twin is None:
            return image
        return replace(twin, coordinates=image.coordinates, path=image.path, url=image.url)

    def _load_added_images(self) -> _AddedImages:
        """Load the user-added images. An invalid entry does not prevent the others from loading."""
        try:
            tables = _parse_tables(self._added_path.read_bytes())
        except FileNotFoundError:
            return _AddedImages()
        except ValueError as error:
            remedy = "repair the file, or remove it and add its images again"
            return _AddedImages(problems=(DriverError(f"{self._added_path} is corrupt: {error}", remedy=remedy),))
        added = _AddedImages(tables=tables)
        problems = list[ShardliftError]()
        for table in tables:
            try:
                image = parse_image_table(table, str(self._added_path))
            except UsageError as error:
                problems.append(error)
                continue
            if not is_safe_path_component(image.id):  # earlier releases accepted any text
                image = replace(image, id=str(uuid.uuid5(uuid.NAMESPACE_OID, image.id)))
                added.old_ids[str(table["id"])] = image.id
            added.images[image.id] = image
        return replace(added, problems=tuple(problems))


def back_up_added_images(images_path: Path) -> bytes:
    """Return the raw list of user-added images, for use with `restore_added_images`."""
    file = images_path / _ADDED
    return file.read_bytes() if file.exists() else b""


def restore_added_images(images_path: Path, added: bytes) -> None:
    """Restore the list of user-added images from a backup. The archives of newer images are not deleted."""
    if back_up_added_images(images_path) != added:
        write_private_file(images_path / _ADDED, added)


def _require_unique_name(image: Image, images: Iterable[Image]) -> None:
    for other in images:
        if other.display_name == image.display_name and other.id != image.id:
            raise UsageError(
                f"the display name {image.display_name} belongs to another image: {other.reference} ({other.id})",
                field="display_name",
                value=image.display_name,
                remedy="write a .toml file with `path` and a different `display_name`, and add that file",
            )


def _parse_tables(content: bytes) -> list[dict[str, object]]:
    tables = parse_toml(_SURROGATES.sub(_convert_escape, decode_text(content)).encode()).get("image", [])
    if not isinstance(tables, list) or not all(isinstance(table, dict) for table in tables):
        raise ValueError("`image` is not a list of tables")
    return tables


def _convert_escape(match: re.Match[str]) -> str:
    """Convert a JSON Unicode escape sequence to a valid TOML one.

    Earlier Shardlift versions wrote escapes for UTF-16 surrogates, which TOML forbids.
    """
    character = "\N{REPLACEMENT CHARACTER}" if match["lone"] else json.loads(f'"{match[0]}"')
    return match[0] if character == "\\" else f"\\U{ord(character):08x}"
