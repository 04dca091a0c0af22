"""A copy of Shardlift whose release list ends in 2024, so that the real engines of the tests are newer than it."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

import pytest

import shardlift


def use_outdated_release_list(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the commands that a test starts run the copy."""
    copy = shutil.copytree(Path(shardlift.__file__).parent, directory / "src" / "shardlift")
    dates = copy / "releases" / "dates.toml"
    lines = dates.read_text().splitlines(keepends=True)
    dates.write_text("".join(line for line in lines if max(re.findall(r"= (\d{4})-", line), default="") < "2025"))
    monkeypatch.setenv("PYTHONPATH", str(copy.parent), prepend=os.pathsep)
