"""Test of the Python SDK's default timeout against real hosts whose rehearsal takes three minutes."""

import asyncio
import json
import time
from pathlib import Path

import pytest
from huaweicloudsdkcore.auth.credentials import BasicCredentials
from huaweicloudsdkcss import v1

from tests.support.cli_process import run_cli_command
from tests.support.engine.secured import UPGRADE_ACCOUNT
from tests.support.engine.server import KillableServer
from tests.support.real_hosts.books import HOSTS, BooksCluster
from tests.support.real_hosts.upgrades import (
    adopt_over_ssh,
    approve_and_wait,
    export_credentials,
    fetch_node_versions,
    run_blocked_command,
    wait_for_host_cleanup,
)

_TARGET = "opensearch:3.4.0"
# Only a rehearsal node has these Java options.
_SLOW = """
echo 'case $OPENSEARCH_JAVA_OPTS in *-AlwaysPreTouch*) unset BASH_ENV; sleep 150 ;; esac' | sudo tee /etc/slow.sh
sudo mkdir -p /etc/systemd/system/opensearch.service.d
printf '[Service]\\nEnvironment=BASH_ENV=/etc/slow.sh\\n' | sudo tee /etc/systemd/system/opensearch.service.d/slow.conf
sudo systemctl daemon-reload
"""
_UNASSIGNABLE_INDEX = {"settings": {"index.routing.allocation.require._name": "nobody"}}


def assert_red_cluster_refused_without_ssh(books: BooksCluster, home: Path) -> None:
    books.request("PUT", "/red?wait_for_active_shards=0", _UNASSIGNABLE_INDEX).raise_for_status()
    log = home / "host-commands" / "ssh.log"
    before = log.read_text()
    started_s = time.monotonic()
    assert "cluster_healthy" in run_blocked_command(home, "upgrade", "books", "--to", _TARGET, "--json")
    refused_s = time.monotonic()
    run_blocked_command(home, "check", books.url, "--user", UPGRADE_ACCOUNT[0], "--ca", str(books.ca), "--to", _TARGET)
    print(f"refused after {refused_s - started_s:.1f} s; check URL took {time.monotonic() - refused_s:.1f} s")
    assert log.read_text() == before
    books.request("DELETE", "/red").raise_for_status()


async def test_sdk_request_does_not_time_out_during_slow_rehearsal(
    books: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    export_credentials(books, monkeypatch)
    books.rack.run(HOSTS[0], _SLOW)
    server = KillableServer(fast_home)
    try:
        server.start()
        adopt_over_ssh(books, fast_home)
        assert_red_cluster_refused_without_ssh(books, fast_home)
        keys = json.loads(run_cli_command(fast_home, "credentials", "--json"))
        url = json.loads((fast_home / "serve.json").read_text())["url"]
        credentials = BasicCredentials(keys["ak"], keys["sk"], keys["project_id"])
        sdk = v1.CssClient.new_builder().with_credentials(credentials).with_endpoint(url).build()
        cluster = json.loads(run_cli_command(fast_home, "cluster", "show", "books", "--json"))["cluster_id"]
        images = sdk.list_images(v1.ListImagesRequest(cluster, "cross")).image_info_list
        image = next(candidate for candidate in images if candidate.datastore_version == "3.4.0")
        body = {"target_image_id": image.id, "upgrade_type": "cross", "agency": "a", "indices_backup_check": False}

        started_s = time.monotonic()
        assert sdk.upgrade_core(v1.UpgradeCoreRequest(cluster, "all", body)).status_code == 200
        print(f"200 after {time.monotonic() - started_s:.0f} s")
        messages: list[str] = []
        while True:
            (task,) = sdk.upgrade_detail(v1.UpgradeDetailRequest(cluster)).detail_list
            if (first := task.current_node_detail[0]).status != "WAITING":
                break
            assert task.status == "RUNNING"
            messages += [] if first.desc in messages else [first.desc]
            await asyncio.sleep(1)
        print(f"prepared after {time.monotonic() - started_s:.0f} s", *messages, sep="\n")
        assert any(f"{HOSTS[0]}: rehearsing the start" in desc for desc in messages)
        done = await approve_and_wait(fast_home, server, task.id)
        assert done["status"] == "SUCCESS", done["fail_message"]
        assert fetch_node_versions(books) == ["3.4.0"] * len(HOSTS)
        await wait_for_host_cleanup(books.rack)
    finally:
        server.kill()
        print((fast_home / "server.log").read_text()[-3000:])
