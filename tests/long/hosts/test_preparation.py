"""Test of the Python SDK's default timeout against real hosts whose rehearsal takes three minutes."""

from __future__ import annotations

import asyncio
import json
import time
from pathlib import Path

import pytest
from huaweicloudsdkcore.auth.credentials import BasicCredentials
from huaweicloudsdkcss import v1

from tests.support.engine.secured import LOGIN
from tests.support.engine.server import Server
from tests.support.quick_start import command
from tests.support.real_hosts.books import HOSTS, Books
from tests.support.real_hosts.upgrades import adopt, ended, log_in, nothing_left, refused, versions_of

_TARGET = "opensearch:3.4.0"
# Only a rehearsal node has these Java options.
_SLOW = """
echo 'case $OPENSEARCH_JAVA_OPTS in *-AlwaysPreTouch*) unset BASH_ENV; sleep 150 ;; esac' | sudo tee /etc/slow.sh
sudo mkdir -p /etc/systemd/system/opensearch.service.d
printf '[Service]\\nEnvironment=BASH_ENV=/etc/slow.sh\\n' | sudo tee /etc/systemd/system/opensearch.service.d/slow.conf
sudo systemctl daemon-reload
"""
_NOWHERE = {"settings": {"index.routing.allocation.require._name": "nobody"}}


def a_red_cluster_is_refused_without_a_word_to_its_hosts(books: Books, home: Path) -> None:
    books.call("PUT", "/red?wait_for_active_shards=0", _NOWHERE).raise_for_status()
    log = home / "host-commands" / "ssh.log"
    before = log.read_text()
    begun_s = time.monotonic()
    assert "cluster_healthy" in refused(home, "upgrade", "books", "--to", _TARGET, "--json")
    refused_s = time.monotonic()
    refused(home, "check", books.url, "--user", LOGIN[0], "--ca", str(books.ca), "--to", _TARGET)
    print(f"refused after {refused_s - begun_s:.1f} s; check URL took {time.monotonic() - refused_s:.1f} s")
    assert log.read_text() == before
    books.call("DELETE", "/red").raise_for_status()


async def test_the_sdk_gets_its_answer_during_a_rehearsal_of_three_minutes(
    books: Books, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log_in(books, monkeypatch)
    books.rack.run(HOSTS[0], _SLOW)
    server = Server(fast_home)
    try:
        server.start()
        adopt(books, fast_home)
        a_red_cluster_is_refused_without_a_word_to_its_hosts(books, fast_home)
        keys = json.loads(command(fast_home, "credentials", "--json"))
        url = json.loads((fast_home / "serve.json").read_text())["url"]
        credentials = BasicCredentials(keys["ak"], keys["sk"], keys["project_id"])
        sdk = v1.CssClient.new_builder().with_credentials(credentials).with_endpoint(url).build()
        cluster = json.loads(command(fast_home, "cluster", "show", "books", "--json"))["cluster_id"]
        images = sdk.list_images(v1.ListImagesRequest(cluster, "cross")).image_info_list
        image = next(one for one in images if one.datastore_version == "3.4.0")
        body = {"target_image_id": image.id, "upgrade_type": "cross", "agency": "a", "indices_backup_check": False}

        begun_s = time.monotonic()
        assert sdk.upgrade_core(v1.UpgradeCoreRequest(cluster, "all", body)).status_code == 200
        print(f"200 after {time.monotonic() - begun_s:.0f} s")
        said: list[str] = []
        while True:
            (task,) = sdk.upgrade_detail(v1.UpgradeDetailRequest(cluster)).detail_list
            if (first := task.current_node_detail[0]).status != "WAITING":
                break
            assert task.status == "RUNNING"
            said += [] if first.desc in said else [first.desc]
            await asyncio.sleep(1)
        print(f"prepared after {time.monotonic() - begun_s:.0f} s", *said, sep="\n")
        assert any(f"{HOSTS[0]}: rehearsing the start" in desc for desc in said)
        done = await ended(fast_home, server, task.id)
        assert done["status"] == "SUCCESS", done["fail_message"]
        assert versions_of(books) == ["3.4.0"] * len(HOSTS)
        await nothing_left(books.rack)
    finally:
        server.kill()
        print((fast_home / "server.log").read_text()[-3000:])
