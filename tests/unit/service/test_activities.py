"""Tests for showing the progress on each host during a long-running request."""

import io
import json
from dataclasses import replace
from pathlib import Path

from rich.console import Console

from shardlift.cli.connection.client import NativeApiClient
from shardlift.cli.display.activities import ActivityView, make_progress_post
from shardlift.cli.display.layout import OutputBuffer
from shardlift.hosts.activity import Activities
from shardlift.model import InstalledPackage, Rehearsal
from tests.support.clusters.observations import CLUSTER, HOST, NEW
from tests.support.fake_hosts.fake_agent import make_remote_hosts
from tests.support.terminal import parse_log_lines

NODE = replace(CLUSTER.nodes[0], image_id="opensearch:2.19.4")


async def test_host_activities_are_tracked_until_request_ends(tmp_path: Path) -> None:
    activities, seen = Activities(), []

    def fake_rehearse(*_: object) -> Rehearsal:
        seen.extend(
            (activity.node, activity.what.split()[0], activity.ended) for activity in activities.list_for_cluster("one")
        )
        assert activities.list_for_cluster("another") == ()
        return Rehearsal(starts=True)

    report = replace(HOST, installed=InstalledPackage("deb", "opensearch", "2.19.4", "installed"))
    _, nodes = make_remote_hosts(
        tmp_path, inspect_host=[report], read_config_file=[b""], rehearse_start=[fake_rehearse]
    )
    with activities.record("one"):
        await nodes.inspect_hosts([NODE], NEW)
    assert seen == [(NODE.name, "reading", True), (NODE.name, "rehearsing", False)]
    assert activities.list_for_cluster("one") == ()


async def test_progress_shows_that_rehearsal_result_was_reused(tmp_path: Path, wording) -> None:
    report = replace(HOST, installed=InstalledPackage("deb", "opensearch", "2.19.4", "installed"))
    _, nodes = make_remote_hosts(
        tmp_path, inspect_host=[report], read_config_file=[b""], rehearse_start=[Rehearsal(starts=True, is_cached=True)]
    )
    activities = Activities()
    with activities.record("one"):
        await nodes.inspect_hosts([NODE], NEW)
        activity = activities.list_for_cluster("one")[-1]
        assert NEW.reference in activity.what
        assert activity.what == wording


def make_download_activity(node: str, took_s: float, *, ended: bool) -> dict[str, object]:
    return {"node": node, "what": "downloading", "took_s": took_s, "ended": ended}


class SlowServer:
    """A fake server that completes a slow request only after the client has polled all the given responses."""

    name = "a server"

    def __init__(self, *poll_responses: tuple[int, object]) -> None:
        self.poll_responses = list(poll_responses)

    def send(self, _method: str, path: str, _body: bytes | None) -> tuple[int, bytes]:
        assert path == "/api/v1/clusters/books/activities"
        status, activities = self.poll_responses.pop(0)
        return status, json.dumps({"activities": activities}).encode()

    def send_with_progress(self, _path: str, _body: bytes, on_poll) -> tuple[int, bytes]:
        while self.poll_responses:
            on_poll()
        return 202, b'{"task_id": "t"}'


def test_activity_start_and_end_are_logged(capsys, wording) -> None:
    running, done = (
        [make_download_activity("n1", 1, ended=False)],
        [make_download_activity("n1", 12, ended=True), make_download_activity("n2", 0, ended=False)],
    )
    client = NativeApiClient(SlowServer((200, running), (404, None), (200, running), (200, done)))
    assert make_progress_post(client, "books")("clusters", "books", "upgrade", body={}) == {"task_id": "t"}
    header, *lines = parse_log_lines(capsys.readouterr().err)
    assert header == wording
    assert lines == [
        "n1: downloading ...",
        "n1: downloading: 12 s",
        "n2: downloading ...",
        "n2: downloading: 0.0 s",
    ]


def test_terminal_view_shows_elapsed_time_for_first_ten_hosts(capsys, wording) -> None:
    view, output = ActivityView("books", logs=False), OutputBuffer(Console(file=io.StringIO(), width=60, height=24))
    view.show([make_download_activity(f"n{at}", 75, ended=False) for at in range(25)])
    view.draw(output)
    _, *hosts, last = map(str, output.lines)
    assert (len(hosts), hosts[0]) == (10, "  ▶ n0  downloading                              1 min 15 s")
    assert "15" in last.split()
    assert last == wording
    view.finish("prepared")
    result, _duration = capsys.readouterr().err.split("  ", 1)
    assert "25" in result.split()
    assert result == wording


def test_activity_end_is_logged_after_server_stops_reporting_it(capsys) -> None:
    view = ActivityView("books", logs=True)
    view.show([make_download_activity("n1", 75, ended=False)])
    view.show([])
    view.finish("prepared")
    assert parse_log_lines(capsys.readouterr().err)[-1] == "n1: downloading: 1 min 15 s"
