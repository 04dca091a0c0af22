"""Three secured Elasticsearch nodes are upgraded while one is paused, one has no master, or the API key is deleted."""

import asyncio
import json
import time

import httpx
import pytest

from shardlift.model import SubStep
from tests.support.cli_process import run_cli_command
from tests.support.engine import secured
from tests.support.engine.server import generate_traffic
from tests.support.fake_hosts.certificates import make_client_ssl_context
from tests.support.real_hosts.default_elasticsearch import TARGET, open_enrolled_cluster
from tests.support.real_hosts.default_operator import (
    adopt_with_printed_account,
    export_new_api_key,
    fetch_findings,
    follow_settings_remedy,
)
from tests.support.real_hosts.rack import get_host_address
from tests.support.real_hosts.upgrades import fetch_node_versions

_PAUSE_S = 20


def wait_for_step(operator, order, nodes):
    """Wait until one of the nodes has begun the sub-step, and return that node."""

    def find_node(task):
        assert task["status"] == "RUNNING", task["fail_message"]
        begun = (row["node"] for row in task["steps"] if row["order"] == order and row["begin"])
        return next((node for node in begun if node in nodes), None)

    return find_node(operator.wait_for(find_node))


def send_to(books, host, method, path, body=None):
    url = f"https://{get_host_address(host)}:9200{path}"
    return httpx.request(
        method, url, json=body, auth=secured.ADMIN, verify=make_client_ssl_context(books.ca), timeout=60
    )


def fetch_status(operator):
    operator.run("status", "books")
    return json.loads(run_cli_command(operator.home, "status", "books", "--json"))


def pause_another_node(operator, _monkeypatch):
    books = operator.books
    first = wait_for_step(operator, SubStep.NODE_START, books.hosts)
    others = sorted({*books.hosts} - {first})
    (paused,) = {*others} - {send_to(books, others[0], "GET", "/_cat/master?h=node").text.strip()}
    wait_for_step(operator, SubStep.CLUSTER_REJOIN, [first])
    books.rack.run(paused, "sudo systemctl kill --signal STOP elasticsearch")
    try:
        time.sleep(_PAUSE_S)
        task = operator.wait_for(bool)
    finally:
        books.rack.run(paused, "sudo systemctl kill --signal CONT elasticsearch")
    print(f"{paused} is paused, and the task waits for: {task['blocked_by']}")
    assert (task["status"], task["current_nodes"]) == ("RUNNING", [first])


def start_node_without_master(operator, _monkeypatch):
    books = operator.books
    first, *others = books.hosts  # Shardlift sends its requests to this node first
    wait_for_step(operator, SubStep.NODE_REPLACEMENT, [first])
    routes = [f"sudo ip route {{}} blackhole {get_host_address(host)}" for host in others]
    for route in routes:
        books.rack.run(first, route.format("add"))
    wait_for_step(operator, SubStep.CLUSTER_REJOIN, [first])
    assert send_to(books, first, "GET", "/_cluster/health").status_code == httpx.codes.UNAUTHORIZED
    time.sleep(_PAUSE_S)
    status = fetch_status(operator)
    assert status["connection_problem"] is None
    assert [node["name"] for node in status["nodes"] if node["version"]] == others
    for route in routes:
        books.rack.run(first, route.format("del"))


def delete_api_key(operator, monkeypatch):
    books = operator.books
    stopped = wait_for_step(operator, SubStep.NODE_REPLACEMENT, books.hosts)
    running = next(host for host in books.hosts if host != stopped)
    keys = send_to(books, running, "GET", "/_security/api_key?active_only=true").json()["api_keys"]
    send_to(books, running, "DELETE", "/_security/api_key", {"ids": [key["id"] for key in keys]}).raise_for_status()
    task = operator.wait_for(lambda task: task["status"] != "RUNNING" or "credentials" in (task["blocked_by"] or ""))
    assert task["status"] == "RUNNING", task["fail_message"]
    assert fetch_status(operator)["connection_problem"] == "credentials"
    joined = f"/_cluster/health?wait_for_nodes={len(books.hosts)}&timeout=30s"
    assert any(send_to(books, running, "GET", joined).is_success for _ in range(10))
    export_new_api_key(books, monkeypatch)
    adopt = ("cluster", "adopt", "books", books.url, "--ca", str(books.ca), "--ssh", "ops@")
    assert "Replaced the credentials" in operator.run(*adopt)


@pytest.mark.parametrize("inject", [pause_another_node, start_node_without_master, delete_api_key])
async def test_upgrade_succeeds_without_retry(rack, fast_home, monkeypatch, inject):
    books = open_enrolled_cluster(rack)
    books.request("PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_shards": 3}}).raise_for_status()
    books.request("PUT", "/_cluster/settings", {"persistent": {"cluster.metadata.owner": "search"}}).raise_for_status()
    settings = books.request("GET", "/_cluster/settings").json()

    def upgrade(operator):
        books.request("GET", "/_cluster/health?wait_for_events=languid&timeout=50s")  # it has just booted
        operator.run("upgrade", "books", "--to", TARGET, "--no-canary", "--no-rehearse", "--no-snapshot")
        inject(operator, monkeypatch)
        operator.run("task", "watch", "books")

    with adopt_with_printed_account(books, fast_home, monkeypatch, api_key=True) as operator:
        findings = fetch_findings(operator.home, "check", "books", "--to", TARGET, code=3)
        follow_settings_remedy(rack, findings["node_finds_cluster"])
        # The clients also send requests to the sick node.
        async with generate_traffic(
            [f"https://{get_host_address(host)}:9200" for host in books.hosts],
            books.ca,
            may_fail=inject is not delete_api_key,
        ):
            await asyncio.to_thread(upgrade, operator)
        assert operator.wait_for(bool)["execute_times"] == 1
    assert fetch_node_versions(books) == [TARGET] * len(books.hosts)
    assert books.request("GET", "/_cluster/settings").json() == settings
