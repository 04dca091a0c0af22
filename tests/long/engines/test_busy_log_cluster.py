"""Tests of real nodes while lifecycle work is running. Only Elasticsearch 6.8 is available with a real ILM."""

import asyncio
import base64
import itertools
import json
import os
import random
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx
import pytest

from shardlift.engine.clients import connect_to_cluster
from shardlift.model import Observation
from shardlift.model.access import Access
from tests.support.cli_process import run_cli_command
from tests.support.engine import full_distribution, secured
from tests.support.engine.full_distribution import ELASTICSEARCH_6
from tests.support.engine.secured import ADMIN, SecuredCluster, SecuredNode
from tests.support.fake_hosts.certificates import make_client_ssl_context
from tests.support.real_hosts.full_cluster import repeat_in_background
from tests.support.remedies.remedy_parser import parse_remedy_options

pytestmark = pytest.mark.timeout(3000)

WARM = {"actions": {"shrink": {"number_of_shards": 1}, "forcemerge": {"max_num_segments": 1}}}
PHASES = {"hot": {"actions": {"rollover": {"max_age": "5s"}}}, "warm": WARM}
_SETTLE_TIMEOUT_S = 600


def send(cluster: SecuredCluster, method: str, path: str, **content: Any) -> Any:
    """Send a request to the first node that responds, as a client library would, and return the body."""
    tls = make_client_ssl_context(cluster.ca.file)
    for node in cluster.nodes[:-1]:
        with suppress(httpx.TransportError):
            response = httpx.request(method, node.url + path, auth=ADMIN, verify=tls, timeout=120, **content)
            return response.raise_for_status().json()
    response = httpx.request(method, cluster.nodes[-1].url + path, auth=ADMIN, verify=tls, timeout=120, **content)
    return response.raise_for_status().json()


def wait_for(read: Callable[[], Any], condition: Callable[[Any], object] = bool) -> Any:
    deadline_s, result = time.monotonic() + _SETTLE_TIMEOUT_S, None
    while time.monotonic() < deadline_s:
        with suppress(httpx.HTTPError):  # a node is starting
            if condition(result := read()):
                return result
        time.sleep(0.2)
    raise AssertionError(result)


def configure(node: SecuredNode) -> None:
    file = node.home / "config" / "elasticsearch.yml"
    file.write_text(f"{file.read_text()}indices.lifecycle.poll_interval: 1s\ndiscovery.zen.minimum_master_nodes: 2\n")


@pytest.fixture
def cluster(fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SecuredCluster]:
    unpack = full_distribution.copy_full_distribution
    with secured.run_secured_cluster(ELASTICSEARCH_6, before_start=configure, unpack=unpack) as cluster:
        for node in cluster.nodes:  # the host command waits until this process has reaped its child
            threading.Thread(target=node.process.wait, daemon=True).start()
        monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", ADMIN[1])
        access = ("--user", ADMIN[0], "--ca", str(cluster.ca.file))
        run_cli_command(fast_home, "cluster", "adopt", "logs", cluster.nodes[0].url, *access)
        yield cluster


def restart_nodes(cluster: SecuredCluster, home: Path, *options: str) -> dict[str, Any]:
    """Run a rolling restart with a host command, and return its task, which must succeed."""
    script = cluster.directory / "host-command"
    program = f"env PYTHONPATH={Path(__file__).parents[3]} {sys.executable} -m tests.support.engine.secured"
    script.write_text(f'#!/bin/sh\nexec {program} "$SHARDLIFT_ACTION" "{cluster.directory}/$SHARDLIFT_NODE" none\n')
    script.chmod(0o755)
    words = ("restart", "logs", "--host-command", str(script), "--watch", *options)
    print(run_cli_command(home, *words, "--verbose", timeout_s=2400))
    return json.loads(run_cli_command(home, "task", "show", "logs", "--json"))


def send_printed_requests(cluster: SecuredCluster, text: str) -> None:
    for method, path, body in parse_remedy_options(text)[0].requests:
        send(cluster, method, path, json=body)


def explain(cluster: SecuredCluster, pattern: str) -> dict[str, Any]:
    return send(cluster, "GET", f"/{pattern}/_ilm/explain")["indices"]


def list_unfinished_indices(cluster: SecuredCluster) -> dict[str, Any]:
    """Return the indices that have not reached the end of their policy, except the write index."""
    indices = explain(cluster, "*logs-*")
    newest = max(indices, key=lambda name: name[-6:])
    return {name: entry for name, entry in indices.items() if name != newest and entry.get("phase") != "completed"}


def test_rolling_restart_needs_no_retry_while_ilm_rolls_over_shrinks_and_merges(
    cluster: SecuredCluster, fast_home: Path
) -> None:
    settings = {"number_of_shards": 2, "lifecycle.name": "logs", "lifecycle.rollover_alias": "logs"}
    send(cluster, "PUT", "/_ilm/policy/logs", json={"policy": {"phases": PHASES}})
    send(cluster, "PUT", "/_template/logs", json={"index_patterns": ["logs-*"], "settings": settings})
    send(cluster, "PUT", "/logs-000001", json={"aliases": {"logs": {"is_write_index": True}}})
    numbers, acknowledged = itertools.count(), set()

    def write() -> None:
        number = next(numbers)
        with suppress(httpx.HTTPError):
            send(cluster, "PUT", f"/logs/_doc/{number}?refresh=true", json={"number": number})
            acknowledged.add(number)

    with repeat_in_background(write, 0.2):
        wait_for(lambda: explain(cluster, "shrink-*"))
        before = len(explain(cluster, "*logs-*"))
        task = restart_nodes(cluster, fast_home)
        created = len(explain(cluster, "*logs-*")) - before
    send(cluster, "DELETE", "/_template/logs")  # so that the next index has no policy, and ends the series
    print(f"{created} new indices, {len(acknowledged)} writes; note: {task['fail_message']}")
    assert (task["status"], task["execute_times"]) == ("SUCCESS", 1)
    assert created > len(cluster.nodes)

    send_printed_requests(cluster, task["fail_message"] or "")
    wait_for(lambda: list_unfinished_indices(cluster), lambda unfinished: not unfinished)
    send(cluster, "POST", "/logs/_refresh")
    hits = send(cluster, "GET", "/logs/_search?size=10000&_source=false")["hits"]["hits"]
    assert acknowledged <= {int(hit["_id"]) for hit in hits}
    assert send(cluster, "GET", "/_cluster/health?wait_for_status=green")["status"] == "green"


def test_printed_requests_retry_a_failed_policy_and_release_a_pinned_index(
    cluster: SecuredCluster, fast_home: Path
) -> None:
    """The shrink fails because its target exists. It starts during the task, once the first node has restarted."""
    send(cluster, "PUT", "/_ilm/policy/shrink", json={"policy": {"phases": {"warm": WARM}}})
    send(cluster, "PUT", "/_ilm/policy/later", json={"policy": {"phases": {"warm": {**WARM, "min_age": "9d"}}}})
    for name in ("one", "two"):
        send(cluster, "PUT", f"/{name}", json={"settings": {"number_of_shards": 2, "lifecycle.name": "later"}})
        send(cluster, "PUT", f"/shrink-{name}", json={"settings": {"number_of_shards": 1}})
    node = next(
        node for node in cluster.nodes if node.name != send(cluster, "GET", "/_cat/master?format=json")[0]["node"]
    )
    pid = (node.home / "pid").read_text()

    def start_shrinks() -> None:
        wait_for(lambda: node.process is None or str(node.process.pid) != pid)
        send(cluster, "PUT", "/one,two/_settings", json={"lifecycle.name": "shrink"})

    with ThreadPoolExecutor(1) as threads:
        started = threads.submit(start_shrinks)
        task = restart_nodes(cluster, fast_home, "--node", node.name)
        started.result()
    assert {name: entry["step"] for name, entry in explain(cluster, "one,two").items()} == {
        "one": "ERROR",
        "two": "ERROR",
    }

    check = json.loads(run_cli_command(fast_home, "restart", "logs", "--by-hand", "--check", "--json"))
    remedy = next(finding["remedy"] for finding in check["findings"] if finding["subject"] == "two")
    send(cluster, "DELETE", "/shrink-one,shrink-two")
    send_printed_requests(cluster, task["fail_message"].partition(" and POST two")[0])
    wait_for(
        lambda: explain(cluster, "shrink-one*"), lambda found: found.get("shrink-one", {}).get("phase") == "completed"
    )
    method, path, _ = parse_remedy_options(remedy)[-1].requests[0]
    send(cluster, method, path)
    assert not explain(cluster, "two")["two"]["managed"]


def observe(cluster: SecuredCluster) -> Observation:
    async def connect_and_observe() -> Observation:
        authorization = f"Basic {base64.b64encode(':'.join(secured.UPGRADE_ACCOUNT).encode()).decode()}"
        engine, _ = await connect_to_cluster(Access((cluster.nodes[0].url,), authorization, unverified=True))
        async with engine:
            return await engine.observe()

    return asyncio.run(connect_and_observe())


@pytest.mark.parametrize(
    ("reference", "is_killed"), [(ELASTICSEARCH_6, False), ("elasticsearch:9.2.4", True), ("opensearch:3.4.0", False)]
)
def test_stop_during_a_force_merge_loses_nothing(reference: str, is_killed: bool) -> None:
    """Elasticsearch 9 is killed, as after a stop's timeout, because it completes a merge of this size as it stops."""
    unpack = (
        full_distribution.copy_full_distribution if reference == ELASTICSEARCH_6 else secured.unpack_engine_with_jdk
    )
    batches, size, words = 30, 1000, random.Random(0)
    with secured.run_secured_cluster(reference, count=1, unpack=unpack) as cluster, ThreadPoolExecutor(1) as threads:
        (node,) = cluster.nodes
        settings = {"number_of_shards": 1, "number_of_replicas": 0, "merge.policy.segments_per_tier": 100}
        send(cluster, "PUT", "/logs", json={"settings": settings})
        for _ in range(batches):
            lines = (f'{{"index":{{}}}}\n{{"text":"{words.randbytes(1500).hex(" ", 4)}"}}\n' for _ in range(size))
            path = f"/logs{'/_doc' * (reference == ELASTICSEARCH_6)}/_bulk?refresh=true"
            send(cluster, "POST", path, content="".join(lines), headers={"Content-Type": "application/x-ndjson"})
        send(cluster, "POST", "/logs/_flush")
        threads.submit(send, cluster, "POST", "/logs/_forcemerge?max_num_segments=1")
        observation = wait_for(lambda: observe(cluster), lambda found: found.merging_nodes)
        assert (observation.merging_nodes, observation.running_operations) == ({node.name}, ())

        if is_killed:
            os.killpg(node.process.pid, signal.SIGKILL)
        secured.stop_node(node)
        secured.start_node(node)
        wait_for(lambda: send(cluster, "GET", "/_cluster/health/logs")["status"] == "green")
        assert len(send(cluster, "GET", "/_cat/segments/logs?format=json")) > 1, "the merge was not interrupted"
        assert send(cluster, "GET", "/logs/_count")["count"] == batches * size
        assert send(cluster, "POST", "/logs/_forcemerge?max_num_segments=1")["_shards"]["failed"] == 0
