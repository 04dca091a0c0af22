"""Tests of upgrade and rollback on systems other than Debian 12, using the fake engine."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from shardlift.hosts.agent.compatibility import AGENT
from shardlift.hosts.agent.systemd import build_agent_script
from tests.support import needs
from tests.support.cli_process import run_cli_command
from tests.support.engine.secured import UPGRADE_ACCOUNT
from tests.support.real_hosts.cluttered_hosts import DATA, create_cluttered_cluster
from tests.support.real_hosts.fake_cluster import TARGET, add_fake_images
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.packages import build_fake_releases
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
