"""The Python that Shardlift requires, for test hosts and images that run Shardlift itself. Debian's is too old."""

import subprocess
from pathlib import Path

from tests.support.conda import install_package
from tests.support.real_hosts import base

_VERSION_FILE = Path(__file__).parents[3] / ".python-version"
VERSION = _VERSION_FILE.read_text().strip()
PROGRAM = f"/opt/python/bin/python{VERSION}"


def get_python_archive() -> Path:
    """Return a tar file to unpack in the root directory. It contains `PROGRAM`."""

    def pack(directory: Path) -> None:
        install_package(f"python={VERSION}", directory / "opt/python")
        subprocess.run(["tar", "--mode=go-w", "-cf", "python.tar", "opt", "--remove-files"], cwd=directory, check=True)

    return base.build_cached_dir("python", [_VERSION_FILE], pack) / "python.tar"


def install_python(rack, host: str) -> None:
    rack.run(host, f"sudo tar -C / -x && sudo ln -sf {PROGRAM} /usr/local/bin/", get_python_archive().read_bytes())
