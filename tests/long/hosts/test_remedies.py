"""Tests that the host commands in remedies run verbatim, and clear both the finding and its cause."""

from __future__ import annotations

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
from shardlift.planning.advice.by_hand import restart_instruction
from shardlift.watching.monitor import Reading
from tests.support.clusters.observations import NAMES, member
from tests.support.clusters.samples import START
from tests.support.clusters.summaries import GREEN, ONE, TWO
from tests.support.planning.installations import OTHER, USUAL, nodes
from tests.support.planning.installations import commands as commands_of_the_page
from tests.support.quick_start import Shardlift, command
from tests.support.real_hosts.books import SPARE, Books
from tests.support.real_hosts.keystore import SET_KEYSTORE_PASSWORD
from tests.support.real_hosts.spare_host import give_certificate, spare
from tests.support.real_hosts.upgrades import adopt, log_in
from tests.support.remedies.reading import commands

__all__ = ["spare"]

_RESTART = "sudo systemctl restart opensearch"
_OWN_LOGS = """
sudo install -d -o opensearch /srv/own/logs
sudo sed -i '/^path.logs/d; $a path.logs: /srv/own/logs' /etc/opensearch/opensearch.yml
"""


def remedies(home: Path, words: str, *asked: str) -> list[str]:
    """Run a check, and return the remedies of the findings that contain the given phrase."""
    output = home / f"{uuid4()}.json"
    Shardlift(home, *asked, "--check", "--json", output=output, errors=home / "errors").wait(300)
    findings = json.loads(output.read_text())["findings"]
    return [one["remedy"] for one in findings if words in f"{one['reason']} {one['evidence']}"]


def test_a_unit_that_would_not_start_does_afterwards(
    fake_books: Books, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rack = fake_books.rack
    log_in(fake_books, monkeypatch)
    adopt(fake_books, fast_home)
    restart, reboot = ("restart", "books", "--node", "h1"), ("restart", "books", "--node", "h1", "--reboot")
    for verb in ("mask", "mask --runtime", "disable"):
        rack.run("h1", f"sudo systemctl {verb} -q opensearch")
        (remedy,) = remedies(fast_home, "its unit is", *reboot)
        rack.run("h1", commands(remedy)[0])
        assert remedies(fast_home, "its unit is", *restart) == []
        assert rack.run("h1", "systemctl is-enabled opensearch").strip() == "enabled"

    before = rack.run("h1", "systemctl show -p MainPID opensearch")
    (line,) = commands(restart_instruction(member(NAMES[0], installed_as="deb"), Policy()))
    rack.run("h1", line)
    fake_books.wait()
    assert rack.run("h1", "systemctl show -p MainPID opensearch") != before

    rack.run("h1", SET_KEYSTORE_PASSWORD)
    (remedy,) = remedies(fast_home, "set-environment", *reboot)
    rack.edit(
        "h1", commands(remedy)[0], *remedy.rpartition("then ")[2].replace("=FILE", "=/etc/opensearch.secret").split()
    )
    assert remedies(fast_home, "KEYSTORE_PASS", *reboot) == []


def test_the_commands_of_the_page_show_why_an_engine_ended_and_start_it(fake_books: Books) -> None:
    fake_books.rack.run("h1", "sudo systemctl stop opensearch")
    for place in (OTHER, USUAL):
        look, *start = commands_of_the_page(Reading(START, GREEN, nodes(place, ONE, TWO)))
        assert "Stopped opensearch" in fake_books.rack.run("h1", look)
    fake_books.rack.run("h1", *start)
    fake_books.wait()
    assert fake_books.rack.run("h1", "systemctl is-active opensearch").strip() == "active"


def test_a_spare_host_gets_the_folders_that_a_node_needs(
    spare: Books, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rack, move = spare.rack, ("replace", "books", "h2", "--with", SPARE)
    rack.run("h2", _OWN_LOGS + _RESTART)
    spare.wait()
    give_certificate(spare)
    log_in(spare, monkeypatch)
    adopt(spare, fast_home)
    rack.run(SPARE, "sudo useradd --system opensearch && sudo install -d -m 700 -o ops /srv/own")
    for words in ("cannot enter", "cannot write"):
        (remedy,) = remedies(fast_home, words, *move)
        rack.run(SPARE, f"sudo sh -ec {shlex.quote(commands(remedy)[0])}")
        assert remedies(fast_home, words, *move) == []
    rack.run(SPARE, "sudo -u opensearch touch /srv/own/logs/first")


def test_the_printed_lines_install_the_agent_and_its_right(fake_books: Books, fast_home: Path, tmp_path: Path) -> None:
    rack = fake_books.rack
    config = shlex.quote(str(rack.home / "ssh_config"))
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    ours = "".join(f'{name}() {{ command {name} -F {config} "$@"; }}; ' for name in ("ssh", "scp"))
    for line in json.loads(command(fast_home, "host", "sudoers", "--json"))["commands"]:
        words = ["/bin/bash", "-ec", ours + line.replace("HOST", "h3")]
        subprocess.run(words, cwd=tmp_path, env={**os.environ, "PATH": path}, stdin=subprocess.DEVNULL, check=True)
    rack.run("h3", "sudo rm /etc/sudoers.d/ops")
    assert rack.run("h3", "sudo -n -l").split()[-1] == AGENT
    assert rack.run("h3", f"stat -c '%U %a' {AGENT}").strip() == "root 755"
