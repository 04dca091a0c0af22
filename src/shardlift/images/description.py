"""Loading of image definitions from a TOML file or an archive."""

import difflib
import re
import uuid
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from shardlift.config.state_dir import validate_path_component
from shardlift.config.text_files import parse_toml, read_file_or_stdin
from shardlift.errors import UsageError
from shardlift.images.archive import compute_file_sha256, read_release
from shardlift.model import EngineKind, Image, Version
from shardlift.model.values import InvalidValueError
from shardlift.model.values.addresses import parse_fingerprint
from shardlift.model.values.numbers import parse_size
from shardlift.model.values.releases import normalize_release
from shardlift.releases.java import get_supported_java_range

_NAMESPACE = uuid.UUID("6f0d6a3e-3a0f-5d6b-9a55-6a0c4f0f7c11")
_SHA256 = re.compile(r"[0-9a-f]{64}")
_NAME = r"[A-Za-z0-9_][\w+-]*(?:\.[\w+-]+)*"  # no "..": coordinates become a path
_COORDINATES = re.compile(rf"{_NAME}:{_NAME}:{_NAME}:(zip|tar\.gz)", re.ASCII)
_DESCRIPTION_MAX_BYTES = 64 * 1024


def load_image_from_archive(file: Path, description: str | None, priority: int) -> Image:
    image = _build_default_image(file, *read_release(file), compute_file_sha256(file), priority)
    description = description or image.description
    return replace(image, description=description, size_bytes=file.stat().st_size, path=str(file.resolve()))


def _build_default_image(file: Path, engine: EngineKind, version: Version, sha256: str, priority: int) -> Image:
    java_min, java_max = get_supported_java_range(engine, version)
    return Image(
        # The ID depends on the digest, so a different build of a release is a separate image with its own directory.
        id=str(uuid.uuid5(_NAMESPACE, f"{engine}:{version}:{sha256}")),
        display_name=f"{version}_local_{sha256[:4]}",
        description=f"{engine} {version} from {file.name}",
        engine=engine,
        version=version,
        sha256=sha256,
        size_bytes=0,
        java_min=java_min,
        java_max=java_max,
        priority=priority,
    )


def load_image_from_toml(file: Path, priority: int) -> Image:
    """Load an image from a TOML file. If it sets `path`, missing fields are read from that archive.

    Raises a UsageError that identifies the invalid field.
    """
    table = _normalize_table(_read_table(file), str(file))
    where = table.get("path")
    if isinstance(where, str):
        archive = file.parent / where
        if not archive.is_file():
            raise UsageError(
                f"{file} refers to the archive {archive}, which does not exist",
                field="path",
                value=where,
                remedy="correct `path`; it is relative to the directory of the .toml file",
            )
        archive_image = load_image_from_archive(archive, None, priority)
        wanted = table.get("sha256", archive_image.sha256)
        if wanted != archive_image.sha256:
            raise UsageError(
                f"{archive} has the sha256 {archive_image.sha256}, but {file} specifies {wanted}",
                field="sha256",
                value=wanted,
                remedy="download the archive again; if you trust this one, correct `sha256`",
            )
        table = serialize_image(archive_image) | table | {"path": archive_image.path}
    for field in ("engine", "version", "sha256"):
        if not isinstance(table.get(field), str):
            number = isinstance(table.get(field), int | float)
            raise UsageError(
                f"{file} has {f'a number as `{field}`' if number else f'no `{field}`'}",
                field=field,
                value=table.get(field),
                remedy=f'put it in quotes, such as {field} = "3.4.0"'
                if number
                else "it requires engine, version, sha256, and either path or url",
            )
    engine, version = _parse_release(table, str(file))
    defaults = serialize_image(_build_default_image(file, engine, version, str(table["sha256"]), priority))
    image = parse_image_table(defaults | table, str(file))
    validate_path_component(image.id, "id")
    return image


def _read_table(file: Path) -> dict[str, object]:
    """Read the file's single image table, either at the top level or under [image] or [[image]]."""
    try:
        table: dict[str, object] = parse_toml(read_file_or_stdin(file, "file", _DESCRIPTION_MAX_BYTES))
    except ValueError as error:
        raise UsageError(
            f"{file} is not valid TOML: {error}",
            field="file",
            value=str(file),
            remedy="correct the file, then try again",
        ) from None
    inner = table.get("image")
    tables = inner if isinstance(inner, list) else [inner]
    if "image" not in table:
        return table
    if len(table) != 1 or len(tables) != 1 or not isinstance(tables[0], dict):
        raise UsageError(
            f"{file} describes more than one image",
            field="file",
            value=str(file),
            remedy="use a separate file for each image",
        )
    return dict(tables[0])


def _normalize_table(table: Mapping[str, object], file: str) -> dict[str, object]:
    """Normalize the field names and values of a handwritten table. Raises UsageError for an unknown field."""
    known = dict(table)
    for name in table:
        normalized = name.lower().replace("-", "_")
        if normalized not in Image.__slots__:
            near = difflib.get_close_matches(normalized, Image.__slots__, n=1)
            raise UsageError(
                f"{file} has an unknown field `{name}`",
                field=name,
                remedy=f"did you mean `{near[0]}`?" if near else f"the fields are {', '.join(Image.__slots__)}",
            )
        known[normalized] = known.pop(name)
    for name in ("priority", "java_min", "java_max"):
        if isinstance(text := known.get(name), str) and re.fullmatch(r"[0-9]{1,18}", text.strip()):
            known[name] = int(text)
    if isinstance(known.get("engine"), str):
        known["engine"] = str(known["engine"]).strip().lower()
    parsers: dict[str, Callable[[str], object]] = {
        "version": _parse_version,
        "sha256": _parse_digest,
        "size_bytes": parse_size,
    }
    for name, parse in parsers.items():
        if isinstance(text := known.get(name), str):
            with suppress(InvalidValueError):  # `parse_image_table` reports it
                known[name] = parse(text)
    return known


def _parse_version(text: str) -> str:
    return normalize_release(text).rpartition(":")[2]


def _parse_digest(text: str) -> str:
    """Parse a SHA-256 digest. Also accepts `sha256sum` and `shasum --tag` output, which includes the file name."""
    return match[0].lower() if (match := re.search(r"\b[0-9a-fA-F]{64}\b", text)) else parse_fingerprint(text)


def _parse_release(table: Mapping[str, object], source: str) -> tuple[EngineKind, Version]:
    engine = str(table.get("engine", ""))
    version = str(table.get("version", ""))
    if engine not in set(EngineKind):
        raise UsageError(
            f"{source}: unknown engine {engine!r}",
            field="engine",
            value=engine,
            remedy=f"the engines are {' and '.join(EngineKind)}",
        )
    try:
        return EngineKind(engine), Version.parse(version)
    except ValueError as error:
        raise UsageError(f"{source}: {error}", field="version", value=version, remedy="write it as 3.4.0") from None


def parse_image_table(table: Mapping[str, object], source: str) -> Image:
    """Build an image from a TOML table. Raises a UsageError that identifies the invalid field."""

    def require_string(field: str) -> str:
        value = table.get(field)
        if not isinstance(value, str) or not value:
            raise UsageError(f"{source}: `{field}` must be a string", field=field, value=value)
        return value

    def require_integer(field: str) -> int:
        value = table.get(field)
        if not isinstance(value, int) or isinstance(value, bool) or value < 0:
            raise UsageError(f"{source}: `{field}` must be a whole number, 0 or greater", field=field, value=value)
        return value

    locations = {name: require_string(name) for name in ("coordinates", "path", "url") if table.get(name) is not None}
    if len(locations) != 1:
        raise UsageError(f"{source}: the image needs exactly one of `coordinates`, `path` and `url`", field="path")
    if not _SHA256.fullmatch(require_string("sha256")):
        raise UsageError(f"{source}: `sha256` must be 64 hex digits", field="sha256", value=table["sha256"])
    if "coordinates" in locations and not _COORDINATES.fullmatch(locations["coordinates"]):
        raise UsageError(
            f"{source}: `coordinates` must be group:artifact:version:zip",
            field="coordinates",
            value=locations["coordinates"],
        )
    if "url" in locations and not locations["url"].startswith(("https://", "http://")):
        raise UsageError(f"{source}: `url` must start with http:// or https://", field="url", value=locations["url"])
    engine, version = _parse_release(table, source)
    return Image(
        id=require_string("id"),
        display_name=require_string("display_name"),
        description=require_string("description"),
        engine=engine,
        version=version,
        sha256=require_string("sha256"),
        size_bytes=require_integer("size_bytes"),
        java_min=require_integer("java_min"),
        java_max=require_integer("java_max"),
        priority=require_integer("priority"),
        **locations,
        java_module=None if table.get("java_module") is None else require_string("java_module"),
    )


def serialize_image(image: Image) -> dict[str, object]:
    fields = {name: getattr(image, name) for name in Image.__slots__}
    return {
        name: value if isinstance(value, int) else str(value) for name, value in fields.items() if value is not None
    }
