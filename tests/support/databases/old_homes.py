"""The homes that `tools/make_old_home.py COMMIT` has kept."""

from __future__ import annotations

import os
import tarfile
from pathlib import Path

HOMES = {
    file.name.partition(".")[0]: file for file in sorted((Path(__file__).parents[2] / "data" / "homes").glob("*.xz"))
}


def unpack(commit: str, home: Path) -> None:
    """Write its files. Python 3.11.2 has no `filter` for `extractall`, and newer ones warn without it."""
    with tarfile.open(HOMES[commit]) as archive:
        for member in archive:
            path, content = home / member.name, archive.extractfile(member)
            if content is None:
                path.mkdir(exist_ok=True)
            else:
                path.write_bytes(content.read())
            path.chmod(member.mode)
            os.utime(path, (member.mtime, member.mtime))  # simulated clusters have run since then
