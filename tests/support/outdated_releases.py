"""A copy of Shardlift whose release list ends in 2024, so that the real engines of the tests are newer than it."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import shardlift
from tests.support.cli_process import run_cli_command


def use_outdated_release_list(directory: Path, monkeypatch: pytest.MonkeyPatch, *keep: str) -> None:
    """Make new interpreters run the copy, which also knows the versions in `keep`."""
    run_cli_command(directory, "--version")  # starts the fork server, which later tests share, with the current list
    copy = shutil.copytree(Path(shardlift.__file__).parent, directory / "src" / "shardlift")
    dates = copy / "releases" / "dates.toml"
    lines = dates.read_text().splitlines(keepends=True)
    recent = {line for line in lines if max(re.findall(r"= (\d{4})-", line), default="") >= "2025"}
    dates.write_text("".join(line for line in lines if line not in recent or line.split('"')[1] in keep))
    monkeypatch.setenv("PYTHONPATH", str(copy.parent), prepend=os.pathsep)


def run_in_new_interpreter(home: Path, *words: str, code: int = 0) -> Any:
    """Run a command with `--json`, and return its result."""
    argv = sys.executable, "-m", "shardlift", *words, "--json"
    environment = os.environ | {"SHARDLIFT_HOME": str(home)}
    result = subprocess.run(argv, env=environment, capture_output=True, text=True, timeout=600, check=False)
    assert result.returncode == code, result.stdout + result.stderr
    return json.loads(result.stdout)


def fetch_hop_findings(home: Path, *words: str, code: int = 0) -> list[dict[str, str]]:
    findings = run_in_new_interpreter(home, *words, code=code)["findings"]
    return [finding for finding in findings if finding["rule"] == "version_hop_allowed"]
