"""A stand-in for the image `python:3.15-slim`, which the tests cannot pull.

Like the original, it is a Debian system whose pip installs to /usr/local. Its containers cannot reach a package index,
so it also supplies the wheels of Shardlift's dependencies.
"""

import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

from tests.support.compose.image_archive import load_image
from tests.support.real_hosts import base, python

_REQUIREMENTS = [Path(__file__).parents[3] / "requirements" / name for name in ("runtime.txt", "pip.txt")]
# The base layer has these programs, and the original does not.
_MISSING = ("ssh", "ssh-keygen", "sudo", "ps", "pgrep", "kill", "ip", "ss", "gpg", "systemctl")
_PIP = '#!/bin/sh\nexec /usr/local/bin/python -m pip "$@"\n'
_VARIABLES = ["PATH=/usr/local/bin:/usr/sbin:/usr/bin", "LANG=C.UTF-8", "PIP_NO_INDEX=1", "PIP_FIND_LINKS=/wheels"]


def _download_wheels(directory):
    download = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--dest", directory]
    for file in _REQUIREMENTS:
        subprocess.run(
            [*download, f"--python-version={python.VERSION}", "--only-binary=:all:", "-r", file],
            check=True,
            timeout=900,
        )


def build_python_image(docker):
    wheels = base.build_cached_dir("wheels", _REQUIREMENTS, _download_wheels)
    with tempfile.TemporaryDirectory() as temporary:
        root = Path(temporary)
        for name in ("wheels", "usr/bin", "usr/local/bin"):
            (root / name).mkdir(parents=True)
        for wheel in wheels.iterdir():
            (root / "wheels" / wheel.name).write_bytes(wheel.read_bytes())
        for program in _MISSING:
            (root / f"usr/bin/.wh.{program}").touch()

        subprocess.run(["tar", "-C", root, "-xf", python.get_python_archive()], check=True)
        local = root / "usr/local"
        (local / "pyvenv.cfg").write_text(
            f"home = {Path(python.PROGRAM).parent}\ninclude-system-site-packages = false\n"
        )
        (local / "bin/python").symlink_to(python.PROGRAM)
        (local / "bin/pip").write_text(_PIP)
        (local / "bin/pip").chmod(0o755)
        with zipfile.ZipFile(next(wheels.glob("pip-*"))) as pip:
            pip.extractall(local / f"lib/python{python.VERSION}/site-packages")
        load_image(docker, f"python:{python.VERSION}-slim", root, {"Env": _VARIABLES}, lambda entry: entry)
