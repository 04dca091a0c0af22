"""Tests for detecting an incomplete `docker save` archive from the helper container's listing of it."""

import hashlib
import json
import os
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest

from shardlift.hosts.agent.archives import build_tar_archive
from shardlift.hosts.agent.node import AgentResponse
from shardlift.hosts.compose.helper import build_agent_command
from shardlift.hosts.compose.image_archive import find_archive_defect

_BLOBS = {f"blobs/sha256/{hashlib.sha256(content).hexdigest()}": content for content in (b"{}", b"base", b"engine")}
_CONFIG, _BASE, _ENGINE = _BLOBS


def build_manifest(config: str, *layers: str) -> dict[str, bytes]:
    return {"manifest.json": json.dumps([{"Config": config, "RepoTags": None, "Layers": layers}]).encode() + b"\n"}


@pytest.mark.parametrize(
    ("files", "defect"),
    [
        pytest.param(_BLOBS | build_manifest(*_BLOBS, _BASE), "", id="repeated layer"),
        pytest.param(
            {"a.json": b"{}", "b/layer.tar": b"base"} | build_manifest("a.json", "b/layer.tar"), "", id="Docker 20"
        ),
        pytest.param(build_manifest(*_BLOBS), "only 0 of its 3", id="no blobs"),
        pytest.param({_CONFIG: b"{}", _BASE: b"base"} | build_manifest(*_BLOBS), "only 2 of its 3", id="missing layer"),
        pytest.param(_BLOBS | {_ENGINE: b"eng"} | build_manifest(*_BLOBS), "only 2 of its 3", id="corrupt layer"),
        pytest.param(_BLOBS, "no layers", id="no manifest"),
        pytest.param({"manifest.json": b"null"}, "no layers", id="empty manifest"),
    ],
)
def test_archive_must_contain_all_blobs_in_manifest(files: Mapping[str, bytes], defect: str, tmp_path: Path) -> None:
    variables = {"DATA": str(tmp_path), "CONFIG": str(tmp_path)}
    program = build_agent_command("list-image", "none")
    listing = subprocess.check_output(program, input=build_tar_archive(files, 0o444), env=os.environ | variables)
    actual = find_archive_defect(AgentResponse(listing))
    assert defect in actual if defect else not actual
