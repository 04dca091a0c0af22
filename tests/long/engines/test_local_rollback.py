"""Test that upgrades a real node with a full-cluster restart, writes to it, and rolls it back."""

import json

import httpx
import pytest

from tests.support.cli_process import run_cli_command
from tests.support.engine.cluster import clone_images_dir, create_engine_state_dir
from tests.support.engine.rollback_dataset import RollbackDataset

OLD, NEW = "opensearch:2.19.4", "opensearch:3.4.0"


@pytest.mark.timeout(1800)
def test_rollback_restores_original_documents() -> None:
    with create_engine_state_dir() as home:
        clone_images_dir(home, OLD, NEW)
        created = json.loads(
            run_cli_command(home, "cluster", "create", "small", "--image", OLD, "--nodes", "1", "--json")
        )
        try:
            with httpx.Client(base_url=created["nodes"][0]["url"], timeout=150) as client:
                shelves = RollbackDataset(client)
                shelves.populate()
                before = shelves.fetch_documents()

                run_cli_command(home, "upgrade", "small", "--to", NEW, "--downtime", "--watch")
                assert (shelves.fetch_versions(), shelves.fetch_documents()) == ({"3.4.0"}, before)
                shelves.modify_data()
                assert shelves.fetch_documents() != before

                run_cli_command(home, "task", "rollback", "small", "--yes", "--watch")
                assert (shelves.fetch_versions(), shelves.fetch_documents()) == ({"2.19.4"}, before)
                assert not any(shelves.request("GET", "/_cluster/settings").values())
                assert not [*(home / "nodes").rglob("*kept*")]
        finally:
            run_cli_command(home, "cluster", "delete", "small", "--yes")
