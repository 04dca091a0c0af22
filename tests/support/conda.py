"""Package installation from conda-forge."""

import subprocess
import tempfile
from pathlib import Path

from tests.support import needs

_DOWNLOAD_TIMEOUT_S = 900


def install_package(package: str, prefix: Path, *, dependencies: bool = True) -> None:
    """Install a package in a new or empty directory."""
    if prefix.exists():
        prefix.rmdir()
    with tempfile.TemporaryDirectory() as root:
        command = [
            needs.require_micromamba(),
            "create",
            "-qy",
            "-r",
            root,
            "-p",
            str(prefix),
            "-c",
            "conda-forge",
            package,
        ]
        if not dependencies:
            command.append("--no-deps")
        subprocess.run(command, check=True, timeout=_DOWNLOAD_TIMEOUT_S, stdout=subprocess.DEVNULL)
