"""Tests for showing the progress on each host during a long-running request."""

from __future__ import annotations

import io
import json
from dataclasses import replace
from pathlib import Path

from rich.console import Console

from shardlift.cli.connection.client import Client
from shardlift.cli.display.activities import ActivityView, post_watched
from shardlift.cli.display.layout import Sheet
from shardlift.hosts.activity import Activities
from shardlift.model import Installed, Rehearsal
from tests.support.clusters.observations import CLUSTER, HOST, NEW
from tests.support.fake_hosts.fake_agent import remote
from tests.support.terminal import logged

NODE = replace(CLUSTER.nodes[0], image_id="opensearch:2.19.4")


async def test_the_server_knows_the_work_on_hosts_until_it_answers(tmp_path: Path) -> None:
    activities, seen = Activities(), []

    def rehearse(*_: object) -> Rehearsal:
        seen.extend((one.node, one.what.split()[0], one.ended) for one in activities.of("one"))
        assert activities.of("another") == ()
        return Rehearsal(starts=True)

    report = replace(HOST, installed=Installed("deb", "opensearch", "2.19.4", "installed"))
    _, nodes = remote(tmp_path, inspect=[report], read=[b""], rehearse=[rehearse])
    with activities.recording("one"):
        await nodes.inspect([NODE], NEW)
    assert seen == [(NODE.name, "reading", True), (NODE.name, "rehearsing", False)]
    assert activities.of("one") == ()


async def test_a_host_says_that_its_rehearsal_still_counts(tmp_path: Path) -> None:
    report = replace(HOST, installed=Installed("deb", "opensearch", "2.19.4", "installed"))
    _, nodes = remote(tmp_path, inspect=[report], read=[b""], rehearse=[Rehearsal(starts=True, earlier=True)])
    activities = Activities()
    with activities.recording("one"):
        await nodes.inspect([NODE], NEW)
        assert activities.of("one")[-1].what == f"reusing the earlier rehearsal of {NEW.reference}: nothing has changed"


def gets(node: str, took_s: float, *, ended: bool) -> dict[str, object]:
    return {"node": node, "what": "downloading", "took_s": took_s, "ended": ended}


class Slow:
    """A fake server that completes a slow request only after the client has polled all the given responses."""

    name = "a server"

    def __init__(self, *looks: tuple[int, object]) -> None:
        self.looks = list(looks)

    def send(self, _method: str, path: str, _body: bytes | None) -> tuple[int, bytes]:
        assert path == "/api/v1/clusters/books/activities"
        status, activities = self.looks.pop(0)
        return status, json.dumps({"activities": activities}).encode()

    def send_slow(self, _path: str, _body: bytes, meanwhile) -> tuple[int, bytes]:
        while self.looks:
            meanwhile()
        return 202, b'{"task_id": "t"}'


def test_a_log_gets_a_line_when_work_begins_and_when_it_ends(capsys) -> None:
    running, done = [gets("n1", 1, ended=False)], [gets("n1", 12, ended=True), gets("n2", 0, ended=False)]
    client = Client(Slow((200, running), (404, None), (200, running), (200, done)))
    assert post_watched(client, "books", "upgrade", body={}) == {"task_id": "t"}
    assert logged(capsys.readouterr().err) == [
        "checking books ...",
        "n1: downloading ...",
        "n1: downloading: 12 s",
        "n2: downloading ...",
        "n2: downloading: 0.0 s",
    ]


def test_a_terminal_shows_how_long_the_first_hosts_have_worked(capsys) -> None:
    view, sheet = ActivityView("books", logs=False), Sheet(Console(file=io.StringIO(), width=60, height=24))
    view.show([gets(f"n{at}", 75, ended=False) for at in range(25)])
    view.draw(sheet)
    _, *hosts, last = map(str, sheet.lines)
    assert (len(hosts), hosts[0]) == (10, "  ▶ n0  downloading                              1 min 15 s")
    assert last == "  ▶ 15 more in progress"
    view.end("prepared")
    assert capsys.readouterr().err.startswith("✓ 25 hosts prepared  ")


def test_work_gets_its_last_line_although_the_server_has_forgotten_it(capsys) -> None:
    view = ActivityView("books", logs=True)
    view.show([gets("n1", 75, ended=False)])
    view.show([])
    view.end("prepared")
    assert logged(capsys.readouterr().err)[-1] == "n1: downloading: 1 min 15 s"
