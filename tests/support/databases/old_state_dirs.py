"""State directories of earlier releases, recorded by `tools/make_old_home.py COMMIT`."""

import tarfile
from pathlib import Path

STATE_DIR_ARCHIVES = {
    file.name.partition(".")[0]: file for file in sorted((Path(__file__).parents[2] / "data" / "homes").glob("*.xz"))
}


def unpack_state_dir(commit: str, state_dir: Path) -> None:
    """Extract the state directory that was recorded for a commit, with its modes and times."""
    with tarfile.open(STATE_DIR_ARCHIVES[commit]) as archive:
        archive.extractall(
            state_dir, filter=lambda member, _: member.replace(uid=None, gid=None, uname=None, gname=None)
        )
