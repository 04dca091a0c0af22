"""Tests for sanitizing the archive of a node's files before root extracts it, with ownership, on the new host.

The archive is untrusted because the engine's user may have created it.
"""

from __future__ import annotations

import io
import tarfile
from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.moving.pieces import clean


def entry(name: str, kind: bytes = tarfile.REGTYPE, mode: int = 0o640, to: str = "") -> tarfile.TarInfo:
    made = tarfile.TarInfo(name)
    made.type, made.mode, made.linkname, made.uname, made.gname, made.uid = kind, mode, to, "search", "adm", 421
    return made


def cleaned(folder: Path, *entries: tarfile.TarInfo) -> dict[str, tuple[object, ...]]:
    with tarfile.open(folder / "old", "w") as archive:
        for one in entries:
            one.size = 3 if one.isreg() else 0
            archive.addfile(one, io.BytesIO(b"old"))
    clean(folder / "old", folder / "new", {"opensearch.yml": b"moved"})
    with tarfile.open(folder / "new") as archive:
        assert {(one.uname, one.gname, one.uid) for one in archive} == {("search", "adm", 0)}
        return {
            one.name: (one.mode, archive.extractfile(one).read() if one.isreg() else one.linkname) for one in archive
        }


def test_owners_modes_and_links_stay_and_no_program_gains_rights(tmp_path: Path) -> None:
    found = cleaned(
        tmp_path,
        entry(".", tarfile.DIRTYPE, 0o2750),
        entry("./opensearch.yml"),
        entry("./shell", mode=0o6755),
        entry("./words", tarfile.SYMTYPE, 0o777, "/opt/words"),
        entry("./disk", tarfile.BLKTYPE),
        entry("./shadow", tarfile.LNKTYPE, to="/etc/shadow"),
    )
    assert found == {
        ".": (0o2750, ""),
        "./opensearch.yml": (0o640, b"moved"),
        "./shell": (0o755, b"old"),
        "./words": (0o777, "/opt/words"),
    }


@pytest.mark.parametrize("name", ["/etc/cron.d/x", "../x", "./a/../../x", "./link/x", "link/deep/x", "./link"])
def test_nothing_lands_outside_the_folder(tmp_path: Path, name: str) -> None:
    with pytest.raises(DriverError, match="invalid path"):
        cleaned(tmp_path, entry("./link", tarfile.SYMTYPE, to="/etc"), entry(name))
