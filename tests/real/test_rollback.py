"""Test that upgrades a real node with a full-cluster restart, writes to it, and rolls it back."""

from __future__ import annotations

import json

import httpx
import pytest

from tests.support.engine.cluster import linked_images, real_home
from tests.support.engine.shelves import Shelves
from tests.support.quick_start import command

OLD, NEW = "opensearch:2.19.4", "opensearch:3.4.0"


@pytest.mark.timeout(1800)
def test_a_node_returns_with_exactly_its_old_documents() -> None:
    with real_home() as home:
        linked_images(home, OLD, NEW)
        made = json.loads(command(home, "cluster", "create", "small", "--image", OLD, "--nodes", "1", "--json"))
        try:
            with httpx.Client(base_url=made["nodes"][0]["url"], timeout=150) as client:
                shelves = Shelves(client)
                shelves.fill()
                before = shelves.documents()

                command(home, "upgrade", "small", "--to", NEW, "--downtime", "--watch")
                assert (shelves.versions(), shelves.documents()) == ({"3.4.0"}, before)
                shelves.change()
                assert shelves.documents() != before

                command(home, "task", "rollback", "small", "--yes", "--watch")
                assert (shelves.versions(), shelves.documents()) == ({"2.19.4"}, before)
                assert not any(shelves.call("GET", "/_cluster/settings").values())
                assert not [*(home / "nodes").rglob("*kept*")]
        finally:
            command(home, "cluster", "delete", "small", "--yes")
