"""Tests on a real node that the snapshots before and after a rollback hold the right data."""

import pytest

from tests.support.engine.rollback_node import NEW, Node, node
from tests.support.engine.snapshot_steps import write_documents

__all__ = ["node"]

pytestmark = pytest.mark.timeout(1800)


def test_snapshot_right_after_rollback_restores_current_documents(node: Node) -> None:
    node.run("snapshot create small --name before")
    node.upgrade_and_take_snapshot()
    node.run("task rollback small --yes")
    node.run(f"check small --to {NEW} --downtime --backup-check")  # passes through the archive

    write_documents(node.client, range(5, 10), "second")
    node.take_engine_snapshot("scheduled").raise_for_status()
    assert node.restore("scheduled") == ["first"] * 5 + ["second"] * 5
    assert node.restore("before") == ["first"] * 5
    assert not any(node.client.get("/_cluster/settings").json().values())
    assert node.fetch_state() != "needs_operator"
