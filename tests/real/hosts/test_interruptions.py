"""Test that SIGTERM and `--timeout` leave no node down when no server is running, using the fake engine."""

from pathlib import Path

import pytest

from shardlift.model import SubStep
from tests.support.real_hosts.fake_cluster import TARGET, create_fake_cluster
from tests.support.real_hosts.interruptions import interrupt_and_finish
from tests.support.real_hosts.rack import Rack


def test_interrupted_upgrade_leaves_no_node_down_and_can_be_resumed(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books, steps = create_fake_cluster(rack, tmp_path), (SubStep.NODE_REPLACEMENT, SubStep.NODE_START)
    interrupt_and_finish(books, TARGET, fast_home, monkeypatch, sigterm=steps[0], timeout=steps[1])
