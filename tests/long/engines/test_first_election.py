"""Tests that real nodes elect a master after a full-cluster restart from Elasticsearch 6.8, and can roll back."""

import json

import httpx
import pytest

from tests.support.cli_process import run_cli_command
from tests.support.engine.cluster import clone_images_dir, create_engine_state_dir

OLD, NEW = "elasticsearch:6.8.23", "elasticsearch:7.17.28"


def fetch_state(client: httpx.Client) -> tuple[str, str, int]:
    root = client.get("/").json()
    return root["version"]["number"], root["cluster_uuid"], client.get("/books/_count").json()["count"]


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("applies_remedy", [False, True], ids=["created", "remedy"])
def test_master_is_elected_after_upgrade_and_rollback(applies_remedy: bool) -> None:
    with create_engine_state_dir() as home:
        clone_images_dir(home, OLD, NEW)
        created = run_cli_command(home, "cluster", "create", "small", "--image", OLD, "--nodes", "1", "--json")
        url = json.loads(created)["nodes"][0]["url"]
        try:
            with httpx.Client(base_url=url, timeout=150) as client:
                client.put("/books", json={"settings": {"number_of_replicas": 0}}).raise_for_status()
                client.put("/books/_doc/1?refresh", json={"title": "a"}).raise_for_status()
                _, uuid, _ = fetch_state(client)
                if applies_remedy:  # the driver then passes no initial master nodes, as for an adopted node
                    check = run_cli_command(home, "check", url, "--to", NEW, "--downtime", "--json", code=3)
                    (finding,) = (item for item in json.loads(check)["findings"] if item["rule"] == "cluster_can_form")
                    (file,) = (home / "nodes").glob("*/*/config/elasticsearch.yml")
                    file.write_text(f"{file.read_text()}{finding['commands'][0]}\n")

                run_cli_command(home, "upgrade", "small", "--to", NEW, "--downtime", "--watch")
                assert fetch_state(client) == ("7.17.28", uuid, 1)
                run_cli_command(home, "task", "rollback", "small", "--yes", "--watch")
                assert fetch_state(client) == ("6.8.23", uuid, 1)
        finally:
            run_cli_command(home, "cluster", "delete", "small", "--yes")
