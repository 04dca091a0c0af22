"""Tests that snapshots taken after a rollback can be restored only once the repository is rotated.

They upgrade and roll back a real node with delayed state recovery.
"""

from __future__ import annotations

import json
from pathlib import Path

import httpx
import pytest

from tests.support.cli_process import run_cli_command
from tests.support.engine.cluster import clone_images_dir, create_engine_state_dir
from tests.support.engine.snapshot_steps import capture_cli_output, fetch_document_texts, write_documents

OLD, NEW = "opensearch:2.19.4", "opensearch:3.4.0"


def run_failing_command(home: Path, line: str) -> str:
    return capture_cli_output(home, line, succeeds=False)


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("registered", ["before", "after"])
def test_snapshots_after_rollback_are_restorable_once_repository_is_rotated(registered: str) -> None:
    """`registered` selects whether the repository is registered before or after the upgrade."""
    with create_engine_state_dir() as home:
        clone_images_dir(home, OLD, NEW)

        def run(line: str) -> str:
            return run_cli_command(home, *line.split())

        created = json.loads(run(f"cluster create small --image {OLD} --nodes 1 --json"))
        try:
            with httpx.Client(base_url=created["nodes"][0]["url"], timeout=150) as client:
                (config,) = (home / "nodes").glob("*/*/config/opensearch.yml")
                config.write_text(f"{config.read_text()}\ngateway.recover_after_time: 20s\n")
                client.put("/books", json={"settings": {"number_of_replicas": 0}}).raise_for_status()
                write_documents(client, range(5), "first")
                if registered == "before":
                    run("snapshot create small --name before")
                run(f"upgrade small --to {NEW} --downtime --watch")
                task = json.loads(run("task show small --json"))
                assert (task["status"], task["fail_message"]) == ("SUCCESS", None)
                assert "recover_after_time" in client.get("/_nodes/settings").text
                assert client.get("/_cluster/health").json()["status"] == "green"
                assert not any(client.get("/_cluster/settings").json().values())
                write_documents(client, range(5, 10), "lost")
                run("snapshot create small --name abandoned")

                assert "(abandoned)" in capture_cli_output(home, "task rollback small --yes --watch")
                assert not any(client.get("/_cluster/settings").json().values())
                assert "snapshot rotate small" in run_failing_command(
                    home, f"check small --to {NEW} --downtime --snapshot"
                )
                write_documents(client, range(5, 10), "second")
                assert "snapshot rotate small" in run_failing_command(home, "snapshot create small --name reused")
                client.delete("/_snapshot/shardlift/abandoned").raise_for_status()
                assert "codec" in run_failing_command(home, "snapshot restore small reused --rename broken-*")
                client.delete("/broken-books").raise_for_status()
                check = f"check small --to {NEW} --downtime --backup-check"
                assert "rolled-back" in capture_cli_output(home, check, succeeds=registered == "before")

                (rotated,) = json.loads(run("snapshot rotate small --json"))["rotated"]
                # SLM and SM take snapshots like this: by repository name, without Shardlift.
                client.put("/_snapshot/shardlift/scheduled?wait_for_completion=true").raise_for_status()
                assert "rolled-back" not in capture_cli_output(home, check)
                run("snapshot create small --name manual")
                for name in ("scheduled", "manual"):
                    run(f"snapshot restore small {name} --rename {name}-*")
                    assert fetch_document_texts(client, f"{name}-books") == ["first"] * 5 + ["second"] * 5
                client.get(f"/_snapshot/{rotated['archive']}/reused").raise_for_status()
                if registered == "before":
                    run("snapshot restore small before --rename old-*")
                    assert fetch_document_texts(client, "old-books") == ["first"] * 5
        finally:
            run("cluster delete small --yes")
