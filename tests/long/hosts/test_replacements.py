"""Tests that replace a node's data directory or host over SSH, using the fake engine."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from shardlift.model import SubStep
from tests.support.cli_process import run_cli_command
from tests.support.engine.server import KillableServer
from tests.support.real_hosts.books import HOSTS, SPARE, BooksCluster
from tests.support.real_hosts.customized_cluster import CUSTOMIZE_HOST, PER_HOST_FILES
from tests.support.real_hosts.host_comparison import assert_hosts_match, collect_host_inventory
from tests.support.real_hosts.packages import build_fake_releases
from tests.support.real_hosts.rack import get_host_address
from tests.support.real_hosts.spare_host import install_host_certificate, spare
from tests.support.real_hosts.upgrades import (
    RestartingServer,
    adopt_over_ssh,
    approve_and_wait,
    export_credentials,
    fetch_node_versions,
    fetch_task_from_server,
    run_blocked_command,
    wait_for_host_cleanup,
)

__all__ = ["spare"]

# Makes the start fail in ExecStartPre, which the rehearsal skips. Like a real node, it first writes the Performance
# Analyzer's state file.
_BREAK_START = """
sudo mkdir -p /etc/systemd/system/opensearch.service.d
printf '[Service]\\nExecStartPre=/bin/touch data/logging_enabled.conf\\nExecStartPre=/bin/false\\n' |
    sudo tee /etc/systemd/system/opensearch.service.d/refuses.conf
"""
_MOUNT_SMALL_DISK = "sudo mkdir /var/lib/opensearch && sudo mount -t tmpfs -o size=64k small /var/lib/opensearch"
_INSTALL_OTHER_RELEASE = """
mkdir -p -m 755 other/DEBIAN
printf 'Package: opensearch\\nVersion: 1.3.20\\nArchitecture: all\\n' >other/DEBIAN/control
dpkg-deb -b other && sudo dpkg -i other.deb
"""
# Root owns the configuration, as with Elasticsearch, and has a file there that the engine cannot read.
_MORE_TRAITS = r"""
sudo systemctl stop opensearch
sudo sed -i '/^node.name/d; s,^path.data.*,path.data: /data/search,' /etc/opensearch/opensearch.yml
sudo mv /var/lib/opensearch/nodes /data/search
sudo chown root /etc/opensearch /etc/opensearch/certs && sudo chmod 2750 /etc/opensearch /etc/opensearch/certs
echo secret | put 600 root:root /etc/opensearch/certs/admin.key
plugin=/usr/share/opensearch/plugins/large
echo version=2.19.4.0 | put 644 root:root $plugin/plugin-descriptor.properties
head -c 20M /dev/urandom | put 640 opensearch:adm $plugin/words.bin
echo : | put 755 root:root /usr/share/opensearch/bin/large/tool
sudo systemctl enable -q opensearch-performance-analyzer
sudo systemctl start opensearch
"""
_WAIT_FOR_INSTALLATION = """
until sudo find /var/lib/shardlift-host -name parcel 2>/dev/null | grep -q .; do sleep 0.1; done
"""
_STATE = """
dpkg-query -W -f '${Package} ${db:Status-Status}\\n' | grep -v not-installed | sha256sum
sudo find /etc/opensearch /etc/systemd/system/opensearch.service.d /var/lib/opensearch -type f | sort
"""


def has_node_moved(home: Path, task_id: str) -> bool:
    """Return whether the node has moved, which is the case once the next sub-step has started."""
    task = fetch_task_from_server(home, task_id)
    return task is not None and task["steps"][SubStep.CONFIGURATION_RESTORATION]["status"] != "WAITING"


def list_blocking_reasons(home: Path, *words: str) -> list[str]:
    findings = json.loads(run_blocked_command(home, *words, "--json"))["findings"]
    return [finding["reason"] for finding in findings if finding["severity"] == "block"]


def start_task(home: Path, *words: str) -> str:
    return str(json.loads(run_cli_command(home, *words, "--json"))["task_id"])


def fetch_node_addresses(home: Path) -> dict[str, Any]:
    nodes = json.loads(run_cli_command(home, "cluster", "show", "books", "--json"))["nodes"]
    return {node["name"]: (node["id"], node["url"]) for node in nodes}


async def test_node_move_survives_server_crash_after_each_sub_step(
    spare: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    books, rack, points = spare, spare.rack, fast_home / "crashes.json"
    await asyncio.to_thread(points.write_text, json.dumps([["acted", "h2", step] for step in SubStep]))
    export_credentials(books, monkeypatch)
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")
    server = RestartingServer(fast_home, points)
    try:
        server.start()
        adopt_over_ssh(books, fast_home)
        before = fetch_node_addresses(fast_home)
        assert list_blocking_reasons(fast_home, "replace", "books", "h2", "--with", SPARE) == wording
        install_host_certificate(books)
        task = await approve_and_wait(
            fast_home, server, start_task(fast_home, "replace", "books", "h2", "--with", SPARE)
        )
        assert task["status"] == "SUCCESS", task["fail_message"]
        await wait_for_host_cleanup(rack, (*HOSTS, SPARE))
        after = fetch_node_addresses(fast_home)
    finally:
        server.kill()
    assert json.loads(await asyncio.to_thread(points.read_text)) == []
    assert after == before | {"h2": (before["h2"][0], f"https://{get_host_address(SPARE)}:9200")}
    assert fetch_node_versions(books) == [books.version] * len(HOSTS)
    assert rack.run("h2", "systemctl is-active opensearch; systemctl is-enabled opensearch; true").split() == [
        "inactive",
        "disabled",
    ]
    assert rack.run(SPARE, "systemctl is-active opensearch; systemctl is-enabled opensearch").split() == [
        "active",
        "enabled",
    ]
    for name in ("h1", "h3", SPARE):
        settings = rack.run(name, "sudo cat /etc/opensearch/opensearch.yml")
        assert (get_host_address(SPARE) in settings, get_host_address("h2") in settings) == (True, False)


async def test_moved_node_keeps_its_files_and_configuration(
    spare: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books, rack, server = spare, spare.rack, KillableServer(fast_home)
    rack.run("h2", CUSTOMIZE_HOST + _MORE_TRAITS)
    books.wait_until_ready()
    install_host_certificate(books)
    old = collect_host_inventory(rack, "h2")
    export_credentials(books, monkeypatch)
    try:
        server.start()
        adopt_over_ssh(books, fast_home)
        print(run_cli_command(fast_home, "replace", "books", "h2", "--with", SPARE, "--check"))
        task = await approve_and_wait(
            fast_home, server, start_task(fast_home, "replace", "books", "h2", "--with", SPARE)
        )
        assert task["status"] == "SUCCESS", task["fail_message"]
        await wait_for_host_cleanup(rack, (*HOSTS, SPARE))
    finally:
        server.kill()
    assert_hosts_match(old, collect_host_inventory(rack, SPARE), own=PER_HOST_FILES)


async def test_move_survives_power_cut_after_installation_on_new_host(
    spare: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Shardlift does not repeat an installation that the agent has recorded."""
    books, rack, server = spare, spare.rack, KillableServer(fast_home)
    rack.run("h2", CUSTOMIZE_HOST + _MORE_TRAITS)
    books.wait_until_ready()
    install_host_certificate(books)
    rack.move_to_ext4(SPARE)
    old = collect_host_inventory(rack, "h2")
    export_credentials(books, monkeypatch)
    try:
        server.start()
        adopt_over_ssh(books, fast_home)
        task_id = start_task(fast_home, "replace", "books", "h2", "--with", SPARE)
        rack.run(SPARE, _WAIT_FOR_INSTALLATION)
        rack.cut_power(SPARE, commit_journal=True)
        rack.boot(SPARE)
        task = await approve_and_wait(fast_home, server, task_id)
        if task["status"] == "FAILED":  # the cut may have interrupted the rehearsal
            run_cli_command(fast_home, "task", "retry", task_id)
            task = await approve_and_wait(fast_home, server, task_id)
        assert task["status"] == "SUCCESS", task["fail_message"]
        await wait_for_host_cleanup(rack, (*HOSTS, SPARE))
    finally:
        server.kill()
    assert_hosts_match(old, collect_host_inventory(rack, SPARE), own=PER_HOST_FILES)


async def test_replacement_succeeds_if_old_host_dies_before_or_during_move(
    spare: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books, rack, server = spare, spare.rack, KillableServer(fast_home)
    export_credentials(books, monkeypatch)
    try:
        server.start()
        adopt_over_ssh(books, fast_home)
        install_host_certificate(books, SPARE)
        rack.kill("h2")
        async with asyncio.timeout(120):
            while books.request("GET", "/_cluster/health").json()["number_of_nodes"] == 3:  # noqa: ASYNC110
                await asyncio.sleep(0.5)
        args = ("replace", "books", "h2", "--with", SPARE, "--no-migrate-data")
        task = await approve_and_wait(fast_home, server, start_task(fast_home, *args))
        assert task["status"] == "SUCCESS", task["fail_message"]
        rack.reset_disk("h2")
        rack.boot("h2")
        rack.run("h2", f"sudo sed -i s,/repo,/{build_fake_releases().name}, /etc/apt/sources.list.d/local.list")
        install_host_certificate(books, "h2")
        task_id = start_task(fast_home, "replace", "books", "h3", "--with", "h2")
        async with asyncio.timeout(200):
            while not await asyncio.to_thread(has_node_moved, fast_home, task_id):  # noqa: ASYNC110  (no event to await)
                await asyncio.sleep(0.2)
        rack.kill("h3")
        task = await approve_and_wait(fast_home, server, task_id)
        assert task["status"] == "SUCCESS", task["fail_message"]
    finally:
        server.kill()
    nodes = books.request("GET", "/_nodes?flat_settings=true").json()["nodes"].values()
    assert {node["name"]: node["settings"]["network.host"] for node in nodes} == {
        "h1": get_host_address("h1"),
        "h2": get_host_address(SPARE),
        "h3": get_host_address("h2"),
    }


async def test_abort_leaves_target_host_unchanged(
    spare: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The engine fails to start on the target host, so the node returns to its old host."""
    books, rack, server = spare, spare.rack, KillableServer(fast_home)
    install_host_certificate(books)
    rack.run(SPARE, _BREAK_START)
    before = rack.run(SPARE, _STATE)
    export_credentials(books, monkeypatch)
    try:
        server.start()
        adopt_over_ssh(books, fast_home)
        task_id = start_task(fast_home, "replace", "books", "h2", "--with", SPARE)
        task = await approve_and_wait(fast_home, server, task_id)
        assert "h2 is running again" in task["fail_message"]
        assert fetch_node_versions(books) == [books.version] * len(HOSTS)
        run_cli_command(fast_home, "task", "abort", task_id)
        await wait_for_host_cleanup(rack, (*HOSTS, SPARE))
    finally:
        server.kill()
    assert rack.run(SPARE, _STATE) == before
    assert rack.run("h2", "systemctl is-enabled opensearch").strip() == "enabled"


async def test_replacement_on_same_host_clears_node_data(
    fake_books: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books, rack, server = fake_books, fake_books.rack, KillableServer(fast_home)
    rack.run("h2", "sudo -u opensearch touch /var/lib/opensearch/nodes/0/damaged /var/lib/opensearch/notes")
    entries = rack.run("h2", "sudo ls -A /var/lib/opensearch").split()
    assert {"nodes", "notes", "performance_analyzer_enabled.conf"} <= {*entries}
    export_credentials(books, monkeypatch)
    try:
        server.start()
        adopt_over_ssh(books, fast_home)
        task = await approve_and_wait(
            fast_home, server, start_task(fast_home, "replace", "books", "h2", "--no-migrate-data")
        )
        assert task["status"] == "SUCCESS", task["fail_message"]
        await wait_for_host_cleanup(rack)
    finally:
        server.kill()
    assert "damaged" not in rack.run("h2", "sudo ls -A /var/lib/opensearch/nodes/0")
    assert rack.run("h2", "sudo ls -A /var/lib/opensearch").split() == entries
    assert "initial_cluster_manager" not in rack.run("h2", "sudo cat /etc/opensearch/opensearch.yml")


async def test_nodes_change_zones_and_unsuitable_hosts_are_refused(
    spare: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    books, rack, server = spare, spare.rack, KillableServer(fast_home)
    for name, zone in zip(HOSTS, "abc", strict=True):
        rack.run(name, f"echo node.attr.zone: {zone} | sudo tee -a /etc/opensearch/opensearch.yml")
        rack.run(name, "sudo systemctl restart opensearch")
    books.wait_until_ready()
    export_credentials(books, monkeypatch)
    try:
        server.start()
        adopt_over_ssh(books, fast_home)
        for host, message in (
            ("h3", "an engine is already running there"),
            ("10.77.0.99", "cannot reach 10.77.0.99 over SSH"),
        ):
            with pytest.raises(AssertionError, match=message):
                run_cli_command(fast_home, "host", "add", "books", host, "--zone", "d")
        with pytest.raises(AssertionError, match="which has 0 spare hosts"):
            start_task(fast_home, "migrate", "books", "--from", "c", "--to", "a")
        # The package's own file in the data directory does not make the host unsuitable.
        rack.run(SPARE, f"sudo apt-get -qq update && sudo apt-get -qqy install opensearch={books.version}")
        run_cli_command(fast_home, "host", "add", "books", SPARE, "--zone", "d")
        error = json.loads(run_cli_command(fast_home, "replace", "books", "h1", "--with", SPARE, "--json", code=2))
        assert error["message"] == wording
        install_host_certificate(books)
        task = await approve_and_wait(
            fast_home, server, start_task(fast_home, "migrate", "books", "--from", "c", "--to", "d")
        )
        assert task["status"] == "SUCCESS", task["fail_message"]
        await wait_for_host_cleanup(rack, (*HOSTS, SPARE))
    finally:
        server.kill()
    assert "node.attr.zone: d" in rack.run(SPARE, "sudo cat /etc/opensearch/opensearch.yml")


async def test_host_with_small_disk_or_different_release_is_refused(
    spare: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    spare.request("PUT", "/large", {"settings": {"number_of_replicas": 2}}).raise_for_status()
    export_credentials(spare, monkeypatch)
    adopt_over_ssh(spare, fast_home)
    install_host_certificate(spare)
    for fault, message in (
        (_MOUNT_SMALL_DISK, "not enough disk space for this node's shard copies"),
        (_INSTALL_OTHER_RELEASE, r"it has opensearch 1\.3\.20, and the node runs"),
    ):
        spare.rack.run(SPARE, fault)
        with pytest.raises(AssertionError, match=message):
            start_task(fast_home, "replace", "books", "h1", "--with", SPARE, "--no-migrate-data")
