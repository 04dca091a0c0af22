"""Tests that the host commands in remedies run verbatim, and clear both the finding and its cause."""

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path
from uuid import uuid4

import pytest

from shardlift.hosts.agent.systemd import AGENT
from shardlift.model import Policy
from shardlift.planning.advice.manual_upgrade import describe_manual_restart
from shardlift.polling.monitor import ClusterReading
from tests.support.cli_process import ShardliftProcess, run_cli_command
from tests.support.clusters.observations import NAMES, make_observed_node
from tests.support.clusters.samples import START
from tests.support.clusters.summaries import GREEN, ONE, TWO
from tests.support.planning.installations import CUSTOM_INSTALL, STANDARD_INSTALL, make_installed_nodes
from tests.support.planning.installations import list_suggested_commands as commands_of_the_page
from tests.support.real_hosts.books import SPARE, BooksCluster
from tests.support.real_hosts.keystore import SET_KEYSTORE_PASSWORD
from tests.support.real_hosts.spare_host import install_host_certificate, spare
from tests.support.real_hosts.upgrades import adopt_over_ssh, export_credentials
from tests.support.remedies.remedy_parser import extract_shell_commands

__all__ = ["spare"]

_RESTART = "sudo systemctl restart opensearch"
_OWN_LOGS = """
sudo install -d -o opensearch /srv/own/logs
sudo sed -i '/^path.logs/d; $a path.logs: /srv/own/logs' /etc/opensearch/opensearch.yml
"""


def fetch_remedies(home: Path, phrase: str, *args: str) -> list[str]:
    """Run a check, and return the remedies of the findings that contain the given phrase."""
    output = home / f"{uuid4()}.json"
    ShardliftProcess(home, *args, "--check", "--json", output=output, errors=home / "errors").wait(300)
    findings = json.loads(output.read_text())["findings"]
    return [finding["remedy"] for finding in findings if phrase in f"{finding['reason']} {finding['evidence']}"]


def test_remedies_fix_unit_that_would_not_start(
    fake_books: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rack = fake_books.rack
    export_credentials(fake_books, monkeypatch)
    adopt_over_ssh(fake_books, fast_home)
    restart, reboot = ("restart", "books", "--node", "h1"), ("restart", "books", "--node", "h1", "--reboot")
    for verb in ("mask", "mask --runtime", "disable"):
        rack.run("h1", f"sudo systemctl {verb} -q opensearch")
        (remedy,) = fetch_remedies(fast_home, "its unit is", *reboot)
        rack.run("h1", extract_shell_commands(remedy)[0])
        assert fetch_remedies(fast_home, "its unit is", *restart) == []
        assert rack.run("h1", "systemctl is-enabled opensearch").strip() == "enabled"

    before = rack.run("h1", "systemctl show -p MainPID opensearch")
    (line,) = extract_shell_commands(
        describe_manual_restart(make_observed_node(NAMES[0], installed_as="deb"), Policy())
    )
    rack.run("h1", line)
    fake_books.wait_until_ready()
    assert rack.run("h1", "systemctl show -p MainPID opensearch") != before

    rack.run("h1", SET_KEYSTORE_PASSWORD)
    (remedy,) = fetch_remedies(fast_home, "set-environment", *reboot)
    rack.run_with_editor(
        "h1",
        extract_shell_commands(remedy)[0],
        *remedy.rpartition("then ")[2].partition("; or")[0].replace("=FILE", "=/etc/opensearch.secret").split(),
    )
    assert fetch_remedies(fast_home, "KEYSTORE_PASS", *reboot) == []


def test_web_ui_commands_show_engine_log_and_start_engine(fake_books: BooksCluster) -> None:
    fake_books.rack.run("h1", "sudo systemctl stop opensearch")
    for installation in (CUSTOM_INSTALL, STANDARD_INSTALL):
        _, log_command, *start = commands_of_the_page(
            ClusterReading(START, GREEN, make_installed_nodes(installation, ONE, TWO))
        )
        assert "Stopped opensearch" in fake_books.rack.run("h1", log_command)
    fake_books.rack.run("h1", *start)
    fake_books.wait_until_ready()
    assert fake_books.rack.run("h1", "systemctl is-active opensearch").strip() == "active"


def test_remedies_fix_directory_permissions_on_spare_host(
    spare: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rack, move = spare.rack, ("replace", "books", "h2", "--with", SPARE)
    rack.run("h2", _OWN_LOGS + _RESTART)
    spare.wait_until_ready()
    install_host_certificate(spare)
    export_credentials(spare, monkeypatch)
    adopt_over_ssh(spare, fast_home)
    rack.run(SPARE, "sudo useradd --system opensearch && sudo install -d -m 700 -o ops /srv/own")
    for phrase in ("cannot enter", "cannot write"):
        (remedy,) = fetch_remedies(fast_home, phrase, *move)
        rack.run(SPARE, f"sudo sh -ec {shlex.quote(extract_shell_commands(remedy)[0])}")
        assert fetch_remedies(fast_home, phrase, *move) == []
    rack.run(SPARE, "sudo -u opensearch touch /srv/own/logs/first")


def test_printed_commands_install_agent_and_sudoers_rule(
    fake_books: BooksCluster, fast_home: Path, tmp_path: Path
) -> None:
    rack = fake_books.rack
    config = shlex.quote(str(rack.home / "ssh_config"))
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    wrappers = "".join(f'{name}() {{ command {name} -F {config} "$@"; }}; ' for name in ("ssh", "scp"))
    for line in json.loads(run_cli_command(fast_home, "host", "sudoers", "--json"))["commands"]:
        args = ["/bin/bash", "-ec", wrappers + line.replace("HOST", "h3")]
        subprocess.run(args, cwd=tmp_path, env={**os.environ, "PATH": path}, stdin=subprocess.DEVNULL, check=True)
    rack.run("h3", "sudo rm /etc/sudoers.d/ops")
    assert rack.run("h3", "sudo -n -l").split()[-1] == AGENT
    assert rack.run("h3", f"stat -c '%U %a' {AGENT}").strip() == "root 755"
