"""Tests on a real node of rollbacks whose repository is unregistered or cannot be rotated."""

from pathlib import Path

import pytest

from tests.support.engine.rollback_node import Node, node
from tests.support.engine.snapshot_steps import capture_cli_output, write_documents

__all__ = ["node"]

pytestmark = pytest.mark.timeout(1800)


def test_repository_that_only_new_version_registered_is_rotated(node: Node) -> None:
    node.upgrade_and_take_snapshot()
    node.run("task rollback small --yes")
    write_documents(node.client, range(5, 10), "second")
    node.take_engine_snapshot("scheduled").raise_for_status()
    assert node.restore("scheduled") == ["first"] * 5 + ["second"] * 5


def test_snapshots_fail_visibly_until_repository_can_be_rotated(node: Node) -> None:
    node.run("snapshot create small --name before")
    node.upgrade_and_take_snapshot()
    location = Path(node.client.get("/_snapshot/shardlift").json()["shardlift"]["settings"]["location"])
    location.chmod(0o500)
    assert "it is read-only now" in capture_cli_output(node.home, "task rollback small --yes", succeeds=False)
    location.chmod(0o700)
    assert "readonly" in node.take_engine_snapshot("refused").text
    assert node.fetch_state() == "needs_operator"

    node.run("snapshot rotate small")
    write_documents(node.client, range(5, 10), "second")
    node.take_engine_snapshot("scheduled").raise_for_status()
    assert node.restore("scheduled") == ["first"] * 5 + ["second"] * 5
    assert node.fetch_state() != "needs_operator"
