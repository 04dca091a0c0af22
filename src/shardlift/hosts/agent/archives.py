"""The tar archives in which files are sent to the host agent."""

import tarfile
from collections.abc import Mapping
from dataclasses import dataclass
from io import BytesIO

_OVERRIDES_FILE = ".shardlift-overrides"  # as in shell/sandbox_environment.sh
_HOST_NAMES_FILE = ".shardlift-host-names"  # as in shell/rehearsal_inputs.sh


@dataclass(frozen=True, slots=True)
class SandboxSettings:
    """What a sandbox needs to know about a node's settings.

    `overrides`: settings that apply only to the copy of the node.
    `host_names`: the values of the node's own network settings. They can contain variables.
    """

    overrides: Mapping[str, str]
    host_names: tuple[str, ...] = ()


def pack_rehearsal_files(files: Mapping[str, bytes], settings: SandboxSettings | None) -> bytes:
    """Build the tar archive of input files for a rehearsal. The settings are stored as extra files."""
    if settings is None:
        return build_tar_archive(files)
    extras = {_OVERRIDES_FILE: "".join(f"{name}={value}\n" for name, value in settings.overrides.items()).encode()}
    if settings.host_names:
        extras[_HOST_NAMES_FILE] = "".join(f"{name}\n" for name in settings.host_names).encode()
    return build_tar_archive({**files, **extras})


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
