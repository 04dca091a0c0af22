"""The tar archives in which files are sent to the host agent."""

from __future__ import annotations

import tarfile
from collections.abc import Mapping
from io import BytesIO

_OVERRIDES_FILE = ".shardlift-overrides"  # as in shell/sandbox_environment.sh


def pack_rehearsal_files(files: Mapping[str, bytes], overrides: Mapping[str, str] | None) -> bytes:
    """Build the tar archive of input files for a rehearsal.

    The setting overrides are stored as an extra file, which older host agents ignore.
    """
    if overrides is None:
        return build_tar_archive(files)
    lines = "".join(f"{name}={value}\n" for name, value in overrides.items())
    return build_tar_archive({**files, _OVERRIDES_FILE: lines.encode()})


def build_tar_archive(files: Mapping[str, bytes], mode: int = 0o600) -> bytes:
    """Return the files as a tar archive, or empty bytes if there are none."""
    if not files:
        return b""
    buffer = BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), mode
            archive.addfile(entry, BytesIO(content))
    return buffer.getvalue()
