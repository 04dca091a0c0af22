"""Reading and extraction of engine archives (zip, tar, tar.gz).

Archives are untrusted, so extraction never writes outside the target directory.
"""

import gzip
import hashlib
import re
import stat
import struct
import tarfile
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import IO, cast

from shardlift.config.state_dir import make_dirs
from shardlift.errors import DriverError, UsageError
from shardlift.model import EngineKind, Version

_CORE_JAR = re.compile(r"(?:^|/)lib/(opensearch|elasticsearch)-core-(\d+\.\d+\.\d{1,9})[^/]*\.jar$")
_PLUGIN = re.compile(r"(?:[^/]+/)?plugin-descriptor\.properties")
_PLUGIN_MAX_BYTES = 64 * 1024
# These limits are far above the size of any engine release.
_UNPACKED_MAX_BYTES = 8 * 1024**3
_ENTRIES_MAX = 50_000
_LISTING_MAX_BYTES = 32 * 1024**2
_LINK_MAX_BYTES = 4096
_BLOCK_BYTES = 1024 * 1024
_ENCRYPTED = 0x1
_DIRECTORY_MODE = 0o755  # engines list their own directories
# The errors of zipfile, tarfile and their decompressors for a damaged archive. An OSError counts only without an errno,
# because otherwise it comes from the disk.
_CORRUPTION_ERRORS = (
    *(zipfile.BadZipFile, tarfile.TarError, zlib.error, struct.error),
    *(EOFError, ValueError, OverflowError, RuntimeError),
)


@dataclass(frozen=True, slots=True)
class _Entry:
    """An archive member. `link`: the target of a symlink. `raw`: the underlying ZipInfo or TarInfo."""

    name: str
    mode: int
    size_bytes: int
    is_dir: bool
    link: str | None
    raw: zipfile.ZipInfo | tarfile.TarInfo


class _LimitedReader:
    """A file wrapper that limits how many bytes the archive library can read.

    zipfile reads the whole member list in one call, and tarfile reads names of any length, so a small archive can make
    either use gigabytes of memory.
    """

    def __init__(self, source: IO[bytes]) -> None:
        self._source = source
        self.left_bytes = _LISTING_MAX_BYTES
        self.seek = source.seek
        self.tell = source.tell
        self.seekable = source.seekable

    def read(self, size: int = -1) -> bytes:
        content = self._source.read(size if 0 <= size <= self.left_bytes else self.left_bytes + 1)
        self.left_bytes -= len(content)
        if self.left_bytes < 0:
            raise ValueError(f"its file names and headers exceed {_LISTING_MAX_BYTES} bytes")
        return content


class _ArchiveReader:
    """A common interface to open zip and tar archives."""

    def __init__(self, source: zipfile.ZipFile | tarfile.TarFile, meter: _LimitedReader) -> None:
        self._source = source
        self._meter = meter

    def iter_entries(self) -> Iterator[_Entry]:
        """Yield all archive members. Raises ValueError if their number or total size exceeds the limit."""
        total_bytes = 0
        for count, entry in enumerate(self._iter_members(), 1):
            total_bytes += entry.size_bytes
            if total_bytes > _UNPACKED_MAX_BYTES or count > _ENTRIES_MAX:
                raise ValueError(f"it unpacks to more than {_UNPACKED_MAX_BYTES} bytes or {_ENTRIES_MAX} files")
            yield entry

    def _iter_members(self) -> Iterator[_Entry]:
        if isinstance(self._source, zipfile.ZipFile):
            for info in self._source.infolist():
                if info.flag_bits & _ENCRYPTED:
                    raise ValueError("it is encrypted")
                if info.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):  # others unpack without limit
                    raise ValueError(
                        f"{info.filename!r} uses compression method {info.compress_type} instead of deflate"
                    )
                mode = info.external_attr >> 16
                yield _Entry(
                    info.filename, mode, info.file_size, info.is_dir(), self._read_link_target(info, mode), info
                )
            return
        for member in self._source:
            if not (member.isfile() or member.isdir() or member.issym()):
                raise ValueError(f"{member.name!r} is neither a file, a directory nor a symbolic link")
            link = member.linkname if member.issym() else None
            yield _Entry(member.name, member.mode, member.size, member.isdir(), link, member)

    def _read_link_target(self, info: zipfile.ZipInfo, mode: int) -> str | None:
        """Return the target of a symbolic link in a zip, which is the member's content."""
        if not stat.S_ISLNK(mode):
            return None
        assert isinstance(self._source, zipfile.ZipFile)
        with self._source.open(info) as content:
            target = content.read(_LINK_MAX_BYTES + 1)
        if len(target) > _LINK_MAX_BYTES:
            raise ValueError(f"the target of the link {info.filename!r} is longer than {_LINK_MAX_BYTES} bytes")
        return target.decode()

    def open(self, entry: _Entry) -> IO[bytes]:
        """Open an archive member. Read it in blocks, because it can be as large as the total size limit."""
        self._meter.left_bytes = 2 * _UNPACKED_MAX_BYTES  # listing is done, and sizes are already checked
        if isinstance(self._source, zipfile.ZipFile):
            assert isinstance(entry.raw, zipfile.ZipInfo)
            return self._source.open(entry.raw)
        assert isinstance(entry.raw, tarfile.TarInfo)
        content = self._source.extractfile(entry.raw)
        assert content is not None
        return content


def is_gzip(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(2) == b"\x1f\x8b"


@contextmanager
def _open_archive(path: Path) -> Iterator[_ArchiveReader]:
    """Open an archive. Raises a DriverError that includes the file name if it is corrupt or unsafe."""
    try:
        with path.open("rb") as file:
            if zipfile.is_zipfile(path):
                meter = _LimitedReader(file)
                with zipfile.ZipFile(cast("IO[bytes]", meter)) as source:
                    yield _ArchiveReader(source, meter)
                return
            with gzip.GzipFile(fileobj=file) if is_gzip(path) else file as plain:
                meter = _LimitedReader(cast("IO[bytes]", plain))
                with tarfile.TarFile(fileobj=cast("IO[bytes]", meter)) as tar:
                    yield _ArchiveReader(tar, meter)
    except (*_CORRUPTION_ERRORS, OSError) as error:
        if isinstance(error, OSError) and error.errno is not None:
            raise
        raise DriverError(
            f"{path} is not a usable engine archive: {error}",
            remedy="use the unmodified .zip or .tar.gz of an OpenSearch or Elasticsearch release",
        ) from None


def read_release(path: Path) -> tuple[EngineKind, Version]:
    """Return the archive's engine and version, parsed from the file name of its core JAR.

    Raises UsageError if the archive has no core JAR.
    """
    with _open_archive(path) as archive:
        for entry in archive.iter_entries():
            match = _CORE_JAR.search(entry.name)
            if match is not None:
                return EngineKind(match[1]), Version.parse(match[2])
    raise UsageError(
        f"{path} is not an OpenSearch or Elasticsearch archive: it has no lib/*-core-<version>.jar",
        field="file",
        value=str(path),
        remedy="use the unmodified .zip or .tar.gz of a release",
    )


def read_plugin(path: Path) -> tuple[str, str, str] | None:
    """Return a plugin's directory name, engine and required version, or None if the archive is not a plugin."""
    with _open_archive(path) as archive:
        for entry in archive.iter_entries():
            if not _PLUGIN.fullmatch(entry.name):
                continue
            with archive.open(entry) as content:
                lines = content.read(_PLUGIN_MAX_BYTES).decode("utf-8", "replace").splitlines()
            facts = {key.strip(): value.strip() for key, _, value in (line.partition("=") for line in lines)}
            for engine in EngineKind:
                if version := facts.get(f"{engine}.version"):
                    return facts.get("custom.foldername") or facts.get("name", ""), str(engine), version
    return None


def compute_file_sha256(path: Path) -> str:
    """Return a file's SHA-256 digest in lowercase hex."""
    with path.open("rb") as source:
        return hashlib.file_digest(source, "sha256").hexdigest()


def measure_unpacked_size(path: Path) -> int:
    """Return the archive's unpacked size in bytes. Raises DriverError if it exceeds the limit."""
    with _open_archive(path) as archive:
        return sum(entry.size_bytes for entry in archive.iter_entries())


def unpack_archive(path: Path, into: Path) -> None:
    """Extract an archive into the new directory `into`, stripping a single top-level directory.

    Files are world-readable and programs world-executable, because nodes run as other users. Raises DriverError if a
    member's path or link points outside the directory; the caller must then delete it.
    """
    with _open_archive(path) as archive:
        entries = list(archive.iter_entries())
        tops = {parts[0] for entry in entries if (parts := _split_safe_path(entry.name))}
        strip = 1 if len(tops) == 1 and "lib" not in tops else 0
        make_dirs(into, _DIRECTORY_MODE)
        for entry in entries:
            parts = _split_safe_path(entry.name)[strip:]
            if parts:
                _extract_entry(archive, entry, into, parts)


def _split_safe_path(name: str) -> tuple[str, ...]:
    path = PurePosixPath(name)
    if path.is_absolute() or ".." in path.parts or "\\" in name or "\0" in name:
        raise ValueError(f"the path {name!r} points outside the archive")
    return path.parts


def _extract_entry(archive: _ArchiveReader, entry: _Entry, into: Path, parts: tuple[str, ...]) -> None:
    target = into.joinpath(*parts)
    # A symlink among the parents could escape the directory. Only internal links are created, but reject it anyway.
    if any(parent.is_symlink() for parent in list(target.parents)[: len(parts) - 1]):
        raise ValueError(f"the path {entry.name!r} goes through a symbolic link")
    if entry.is_dir:
        make_dirs(target, _DIRECTORY_MODE)
        return
    make_dirs(target.parent, _DIRECTORY_MODE)
    if entry.link is not None:
        inside = (target.parent / entry.link).resolve()
        if PurePosixPath(entry.link).is_absolute() or not inside.is_relative_to(into.resolve()):
            raise ValueError(f"the link {entry.name!r} points outside the archive")
        target.symlink_to(entry.link)
        return
    with archive.open(entry) as source, target.open("xb") as sink:
        while block := source.read(_BLOCK_BYTES):
            sink.write(block)
    target.chmod(0o755 if entry.mode & 0o111 else 0o644)
