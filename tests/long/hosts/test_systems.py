"""Tests of upgrade and rollback on systems other than Debian 12."""

import asyncio
import json
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.agent.compatibility import AGENT
from shardlift.hosts.agent.systemd import HostAgent, build_agent_script
from shardlift.hosts.ssh.commands import SshHosts
from shardlift.model import SshAccess
from tests.support import needs
from tests.support.cli_process import run_cli_command
from tests.support.engine.secured import UPGRADE_ACCOUNT
from tests.support.real_hosts.books import INSTALL, VERSION, BooksCluster, install_opensearch_node, provision_cluster
from tests.support.real_hosts.cluttered_hosts import DATA, create_cluttered_cluster
from tests.support.real_hosts.fake_cluster import TARGET, add_fake_images
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.packages import build_fake_releases, build_opensearch_debs
from tests.support.real_hosts.rack import Rack, run_temporary_rack
from tests.support.real_hosts.recovery_contract import assert_recovered, edit_config_after_upgrade, record_host_files
from tests.support.real_hosts.systems import build_debian_13, build_uutils_system
from tests.support.real_hosts.upgrades import fetch_node_ids, fetch_node_versions

# The expected output of each command, by system.
_SOFTWARE = {
    "debian-13": {"cat /etc/os-release": 'VERSION_ID="13"', "systemctl show -p Version": "=257", "apt -v": "apt 3."},
    "uutils": {"sudo --version 2>&1": "sudo-rs"}
    | {
        f"dpkg -S $(readlink -f /usr/bin/{name})": "rust-coreutils"
        for name in ("chown", "date", "sha256sum", "sort", "stat", "timeout")
    },
}


@pytest.fixture
def other_rack(system: str) -> Iterator[Rack]:
    needs.require_root()
    build_fake_releases()
    build_opensearch_debs()
    with run_temporary_rack(1, build_uutils_system() if system == "uutils" else build_debian_13()) as rack:
        yield rack


@pytest.mark.parametrize("system", _SOFTWARE)
def test_upgrade_and_rollback_work_on_debian_13_and_with_rust_coreutils(
    system: str, other_rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rack = other_rack
    books = create_cluttered_cluster(rack, tmp_path, "deb", 1)
    for query, expected in _SOFTWARE[system].items():
        assert expected in rack.run("h1", query)
    rack.run("h1", "sudo rm -f /usr/sbin/sendmail")  # or sudo mails root when `sudo -n` needs a password
    find_segments = f"sudo find '{DATA}/nodes' -name '*.cfs'"
    segments = rack.run("h1", f"{find_segments} -exec md5sum {{}} +")
    assert segments
    (password := tmp_path / "sudo-password").write_text("secret")
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        add_fake_images(fast_home)
        operator.run("cluster", "forget", "books")
        adopt = (
            "cluster",
            "adopt",
            "books",
            books.url,
            "--user",
            UPGRADE_ACCOUNT[0],
            "--ca",
            str(books.ca),
            "--ssh",
            "opw@",
        )
        adopt += ("--sudo-password-file", str(password))
        if system == "uutils":  # this release of sudo-rs works only without a password
            assert "discards a command's input" in operator.run(*adopt, code=1)
            rack.run("h1", f"sudo tee {AGENT} >/dev/null && sudo chmod 755 {AGENT}", build_agent_script())
            sudoers = run_cli_command(fast_home, "host", "sudoers", "--user", "opw")
            rack.run("h1", "sudo tee /etc/sudoers.d/shardlift", sudoers.encode())
        operator.run(*adopt)
        before, ids = record_host_files(books), fetch_node_ids(books)
        (host,) = json.loads(operator.run("cluster", "inspect", "books", "--json")).values()
        assert not host["missing_programs"]
        assert host["certificates"]
        assert all(host["certificates"].values())

        assert "the copy started in" in operator.run("upgrade", "books", "--to", TARGET, "--downtime", "--watch")
        assert fetch_node_versions(books) == [TARGET]
        edit_config_after_upgrade(books, "h1")
        rack.run("h1", f"{find_segments} -delete")  # as a merge does
        operator.run("task", "rollback", "books", "--yes", "--watch")
        assert_recovered(books, before, "h1")
    assert fetch_node_ids(books) == ids
    assert rack.run("h1", f"{find_segments} -exec md5sum {{}} +") == segments


# This release of uutils forks in `env`, which runs the start script. The JVM is then not the unit's main process.
_ALLOW_NOTIFICATION = """
sudo mkdir -p /etc/systemd/system/opensearch.service.d
printf '[Service]\\nNotifyAccess=all\\n' | sudo tee /etc/systemd/system/opensearch.service.d/notify.conf
"""


def list_engine_pids(rack: Rack) -> list[str]:
    return rack.run("h1", "pgrep -f '[D]opensearch.path.home' || true").split()


async def start_unit(rack: Rack) -> None:
    hosts = SshHosts(SshAccess(), config=str(rack.home / "ssh_config"))
    try:
        await HostAgent(hosts.get_host("h1")).start("opensearch.service")
    finally:
        await hosts.close()


@pytest.mark.parametrize("system", _SOFTWARE)
def test_real_engine_is_upgraded_and_rolled_back_even_if_its_jvm_outlives_unit(
    system: str, other_rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rack, outlives = other_rack, system == "uutils"
    books = BooksCluster(rack, tmp_path, hosts=("h1",))
    books.boot(saved=False)
    script = _ALLOW_NOTIFICATION * outlives + INSTALL
    provision_cluster(books, partial(install_opensearch_node, more=books.discovery_settings, script=script))
    books.request("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        assert "could not verify" not in operator.run("upgrade", "books", "--to", TARGET, "--downtime", "--watch")
        assert (fetch_node_versions(books), len(list_engine_pids(rack))) == ([TARGET], 1)
        operator.run("task", "rollback", "books", "--yes", "--no-rehearse", "--watch")
    assert (fetch_node_versions(books), len(running := list_engine_pids(rack))) == ([VERSION], 1)
    rack.run("h1", "sudo systemctl stop opensearch")
    assert list_engine_pids(rack) == running * outlives
    if outlives:
        with pytest.raises(DriverError, match="an engine is still running on /var/lib/opensearch"):
            asyncio.run(start_unit(rack))
        assert list_engine_pids(rack) == running
