"""Tests for sanitizing the archive of a node's files before root extracts it, with ownership, on the new host.

The archive is untrusted because the engine's user may have created it.
"""

import io
import tarfile
from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.relocation.archive_sanitizer import sanitize_archive


def make_tar_entry(name: str, kind: bytes = tarfile.REGTYPE, mode: int = 0o640, to: str = "") -> tarfile.TarInfo:
    info = tarfile.TarInfo(name)
    info.type, info.mode, info.linkname, info.uname, info.gname, info.uid = kind, mode, to, "search", "adm", 421
    return info


def sanitize_entries(directory: Path, *entries: tarfile.TarInfo) -> dict[str, tuple[object, ...]]:
    with tarfile.open(directory / "old", "w") as archive:
        for item in entries:
            item.size = 3 if item.isreg() else 0
            archive.addfile(item, io.BytesIO(b"old"))
    sanitize_archive(directory / "old", directory / "new", {"opensearch.yml": b"moved"})
    with tarfile.open(directory / "new") as archive:
        assert {(item.uname, item.gname, item.uid) for item in archive} == {("search", "adm", 0)}
        return {
            item.name: (item.mode, archive.extractfile(item).read() if item.isreg() else item.linkname)
            for item in archive
        }


def test_owners_modes_and_symlinks_are_kept_but_setuid_is_cleared(tmp_path: Path) -> None:
    sanitized = sanitize_entries(
        tmp_path,
        make_tar_entry(".", tarfile.DIRTYPE, 0o2750),
        make_tar_entry("./opensearch.yml"),
        make_tar_entry("./shell", mode=0o6755),
        make_tar_entry("./words", tarfile.SYMTYPE, 0o777, "/opt/words"),
        make_tar_entry("./disk", tarfile.BLKTYPE),
        make_tar_entry("./shadow", tarfile.LNKTYPE, to="/etc/shadow"),
    )
    assert sanitized == {
        ".": (0o2750, ""),
        "./opensearch.yml": (0o640, b"moved"),
        "./shell": (0o755, b"old"),
        "./words": (0o777, "/opt/words"),
    }


@pytest.mark.parametrize("name", ["/etc/cron.d/x", "../x", "./a/../../x", "./link/x", "link/deep/x", "./link"])
def test_path_traversal_is_rejected(tmp_path: Path, name: str) -> None:
    with pytest.raises(DriverError, match="invalid path"):
        sanitize_entries(tmp_path, make_tar_entry("./link", tarfile.SYMTYPE, to="/etc"), make_tar_entry(name))
