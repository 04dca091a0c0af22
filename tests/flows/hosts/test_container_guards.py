"""Tests that the helper container of a Compose node applies the same safety checks as the host agent."""

import subprocess
from pathlib import Path

import pytest

from shardlift.hosts.compose.helper import build_agent_command


@pytest.mark.parametrize("verb", ["data-paths", "empty"])
def test_node_with_symlinked_indices_is_not_emptied(tmp_path: Path, verb: str, wording) -> None:
    (tmp_path / "other-disk").mkdir()
    (tmp_path / "data/_state").mkdir(parents=True)
    (link := tmp_path / "data/indices").symlink_to(tmp_path / "other-disk")
    environment = {"DATA": str(link.parent), "CONFIG": str(tmp_path)}
    result = subprocess.run(
        build_agent_command(verb, "task"), env=environment, capture_output=True, text=True, check=False
    )
    assert result.stderr == wording
    assert str(link) in result.stderr
    assert link.is_symlink()
