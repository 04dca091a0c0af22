"""Tests for starting a server and commands concurrently on a new state directory."""

import json
import time
import tomllib
from pathlib import Path

import pytest

from tests.support.cli_process import ShardliftProcess

pytestmark = pytest.mark.slow

_TIMEOUT_S = 300


def test_concurrent_first_start_creates_only_one_project(fast_home: Path, tmp_path: Path) -> None:
    create = ("cluster", "create", "books", "--image", "opensearch:3.4.0", "--driver", "sim", "--json")
    server, *commands = (
        ShardliftProcess(fast_home, *args, output=tmp_path / args[0], errors=tmp_path / f"{args[0]}.errors")
        for args in (("serve", "--port", "0"), create, ("key", "create", "--json"))
    )
    try:
        codes = [process.wait(_TIMEOUT_S) for process in commands]
        assert codes == [0, 0], [path.read_text() for path in tmp_path.iterdir()]
        while not (fast_home / "serve.json").exists():
            assert server.poll() is None, (tmp_path / "serve.errors").read_text()
            time.sleep(0.05)
        profile = tomllib.loads((fast_home / "credentials.toml").read_text())["default"]
        assert profile["url"] == json.loads((fast_home / "serve.json").read_text())["url"]
        results = [json.loads((tmp_path / name).read_text()) for name in ("cluster", "key")]
        assert {result["project_id"] for result in results} == {profile["project_id"]}
    finally:
        for process in (server, *commands):
            process.kill()
            process.wait(10)
