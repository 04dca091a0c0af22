"""Packages and plugins that Shardlift uploads to hosts whose own repositories lack them."""

import re
import shutil
import tarfile
import tempfile
import zipfile
from dataclasses import dataclass
from pathlib import Path

from shardlift.config.state_dir import PRIVATE_DIR_MODE, make_dirs, validate_path_component
from shardlift.errors import UsageError
from shardlift.images.archive import read_plugin, unpack_archive

_PACKAGE = re.compile(r"(opensearch|elasticsearch)[-_](\d+\.\d+\.\d+)(?:[-_. ].*)?\.(deb|rpm)", re.ASCII)
_MAGIC = {"deb": b"!<arch>\ndebian-binary", "rpm": b"\xed\xab\xee\xdb"}  # deb(5), and the lead of an rpm file
_SHOWN_BYTES = 32
_PLUGIN_NAME = re.compile(r"[A-Za-z0-9][\w-]{0,63}", re.ASCII)


@dataclass(frozen=True, slots=True)
class Extra:
    """A package or plugin for one release.

    `reference` is the release, such as `opensearch:3.4.0`. `name` is "deb" or "rpm" for a package, and the directory
    name for a plugin.
    """

    reference: str
    name: str


def identify_extra_file(file: Path) -> Extra | None:
    """Identify a file as a package or plugin, or return None if it is neither. Raises UsageError if it is invalid."""
    if file.suffix.lower() in (".deb", ".rpm"):
        match = _PACKAGE.fullmatch(file.name.lower())
        if match is None:
            raise UsageError(
                f"the name of {file} does not contain a version",
                field="file",
                value=str(file),
                remedy="restore the package's original name, such as opensearch-3.4.0-linux-x64.deb",
            )
        _require_package(file, match[3])
        return Extra(f"{match[1]}:{match[2]}", match[3])
    plugin = read_plugin(file) if zipfile.is_zipfile(file) else None
    if plugin is None:
        return None
    dir_name, engine, version = plugin
    if not _PLUGIN_NAME.fullmatch(dir_name):
        raise UsageError(f"{file} contains a plugin with an invalid name: {dir_name}", field="file", value=str(file))
    return Extra(f"{engine}:{version}", dir_name)


def _require_package(file: Path, kind: str) -> None:
    """Raise UsageError unless the file starts with the magic bytes of this package format."""
    with file.open("rb") as source:
        header = source.read(_SHOWN_BYTES)
    if not header.startswith(_MAGIC[kind]):
        reason = f"it starts with {header.decode('latin-1')!a}" if header else "it is empty"
        raise UsageError(
            f"{file} is not a valid {kind} package: {reason}", field="file", value=str(file), remedy="download it again"
        )


class Extras:
    """The packages and plugins stored in the state directory. Files are written atomically."""

    def __init__(self, images_path: Path) -> None:
        self._root = images_path / "extras"

    def store_file(self, extra: Extra, file: Path) -> None:
        """Store a package or plugin. A plugin is converted to a tar archive to extract into the engine's directory."""
        target = self._get_path(extra)
        make_dirs(target.parent, PRIVATE_DIR_MODE)
        with tempfile.TemporaryDirectory(prefix="new.", dir=target.parent) as scratch:
            fresh = Path(scratch) / "file"
            if extra.name in ("deb", "rpm"):
                shutil.copyfile(file, fresh)
            else:
                _pack_plugin(file, extra.name, Path(scratch), fresh)
            fresh.replace(target)

    def find(self, reference: str, name: str) -> Path | None:
        path = self._get_path(Extra(reference, name))
        return path if path.is_file() else None

    def list_files(self, engine: str) -> tuple[tuple[str, str], ...]:
        """Return the version and name of every stored file for this engine."""
        files = sorted(self._root.glob(f"{engine}-*/*"))
        return tuple((file.parent.name.removeprefix(f"{engine}-"), file.name) for file in files if file.is_file())

    def _get_path(self, extra: Extra) -> Path:
        return (
            self._root
            / validate_path_component(extra.reference.replace(":", "-"), "image")
            / validate_path_component(extra.name, "file")
        )


def _pack_plugin(file: Path, name: str, scratch: Path, target: Path) -> None:
    """Pack a plugin in the layout of the engine's installer, with separate directories for programs and settings."""
    plugin = scratch / "plugins" / name
    plugin.parent.mkdir()
    unpack_archive(file, plugin)
    with tarfile.open(target, "w") as archive:
        for part in ("bin", "config"):
            if (plugin / part).is_dir():
                archive.add(plugin / part, f"{part}/{name}", filter=_set_root_owner)
                shutil.rmtree(plugin / part)
        archive.add(plugin, f"plugins/{name}", filter=_set_root_owner)


def _set_root_owner(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = "root"
    return entry
