"""State directories of earlier releases, recorded by `tools/make_old_home.py COMMIT`."""

from __future__ import annotations

import os
import tarfile
from pathlib import Path

STATE_DIR_ARCHIVES = {
    file.name.partition(".")[0]: file for file in sorted((Path(__file__).parents[2] / "data" / "homes").glob("*.xz"))
}


def unpack_state_dir(commit: str, state_dir: Path) -> None:
    """Extract the state directory that was recorded for a commit.

    Avoids `extractall`: Python 3.11.2 lacks its `filter` argument, and newer versions warn without it.
    """
    with tarfile.open(STATE_DIR_ARCHIVES[commit]) as archive:
        for member in archive:
            path, content = state_dir / member.name, archive.extractfile(member)
            if content is None:
                path.mkdir(exist_ok=True)
            else:
                path.write_bytes(content.read())
            path.chmod(member.mode)
            os.utime(path, (member.mtime, member.mtime))  # simulated clusters catch up from this time
