"""A real node with delayed state recovery, for tests of snapshots around a rollback."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import httpx
import pytest

from tests.support.cli_process import run_cli_command
from tests.support.engine.cluster import clone_images_dir, create_engine_state_dir
from tests.support.engine.snapshot_steps import fetch_document_texts, write_documents

OLD, NEW = "opensearch:2.19.4", "opensearch:3.4.0"


@dataclass
class Node:
    home: Path
    client: httpx.Client

    def run(self, line: str) -> str:
        return run_cli_command(self.home, *line.split())

    def upgrade_and_take_snapshot(self) -> None:
        self.run(f"upgrade small --to {NEW} --downtime")
        assert not any(self.client.get("/_cluster/settings").json().values())
        write_documents(self.client, range(5, 10), "lost")
        self.run("snapshot create small --name abandoned")

    def take_engine_snapshot(self, name: str) -> httpx.Response:
        """Take a snapshot as SLM and SM do: by repository name, without Shardlift."""
        return self.client.put(f"/_snapshot/shardlift/{name}?wait_for_completion=true")

    def restore(self, snapshot: str) -> list[str]:
        self.run(f"snapshot restore small {snapshot} --rename {snapshot}-*")
        return fetch_document_texts(self.client, f"{snapshot}-books")

    def fetch_state(self) -> str:
        return json.loads(self.run("status small --json"))["summary"]["state"]


@pytest.fixture
def node() -> Iterator[Node]:
    with create_engine_state_dir() as home:
        clone_images_dir(home, OLD, NEW)
        created = run_cli_command(home, "cluster", "create", "small", "--image", OLD, "--nodes", "1", "--json")
        try:
            with httpx.Client(base_url=json.loads(created)["nodes"][0]["url"], timeout=150) as client:
                (config,) = (home / "nodes").glob("*/*/config/opensearch.yml")
                config.write_text(f"{config.read_text()}\ngateway.recover_after_time: 20s\n")
                client.put("/books", json={"settings": {"number_of_replicas": 0}}).raise_for_status()
                write_documents(client, range(5), "first")
                yield Node(home, client)
        finally:
            run_cli_command(home, "cluster", "delete", "small", "--yes")
