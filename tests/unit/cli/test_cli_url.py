"""Tests for commands that use a remote server (--url) instead of the state directory."""

import json
import re
import socket
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from shardlift.api_revision import API_REVISION, REVISION_HEADER
from shardlift.cli.connection.client import NativeApiClient, ServerConnection
from shardlift.cli.main import run
from shardlift.emulator.testing import emulator
from shardlift.errors import NotFoundError, ShardliftError, UsageError

JSON = "application/json"


@contextmanager
def serve_responses(*responses: tuple[int, dict[str, str], bytes], revision: int | None = API_REVISION):
    """Run a server that returns the given responses in order. Yield its URL and the list of received requests.

    It sends `revision` as its API revision, unless that is None.
    """
    waiting, received = list(responses), []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            received.append(self)
            status, headers, body = waiting.pop(0)
            self.send_response(status)
            for name, value in {"Content-Length": str(len(body)), **headers}.items():
                self.send_header(name, value)
            if revision is not None:
                self.send_header(REVISION_HEADER, str(revision))
            self.end_headers()
            self.wfile.write(body)

        def do_POST(self):
            self.do_GET()

        def log_message(self, *_):
            """Suppress request logging to stderr."""

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True)
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", received
        finally:
            server.shutdown()
            thread.join()


def make_client(url: str, pauses: list[float] | None = None) -> NativeApiClient:
    return NativeApiClient(ServerConnection(url, {}, sleep=[].append if pauses is None else pauses.append))


@pytest.fixture
def unreachable_url():
    """Yield the URL of a reserved port that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{reserved.getsockname()[1]}"


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("SHARDLIFT_HOME", str(tmp_path))
    for name in ("SHARDLIFT_URL", "SHARDLIFT_TOKEN"):
        monkeypatch.delenv(name, raising=False)
    return tmp_path


@pytest.mark.slow
def test_remote_clusters_are_shown_like_local_ones(home, monkeypatch, capsys):
    with emulator(speed=2000) as css:
        monkeypatch.setenv("SHARDLIFT_TOKEN", css.token)
        assert run(["--url", css.url, "cluster", "list", "--json"]) == 0
        assert json.loads(capsys.readouterr().out) == css.call("GET", "/api/v1/clusters?states=true")
        monkeypatch.setenv("SHARDLIFT_URL", css.url)
        assert run(["cluster", "list"]) == 0
        assert re.search(rf"{css.cluster_name} +OpenSearch 2.19.4 +3 .*3.8.0", _read_stdout(capsys))
        assert run(["cluster", "show", css.cluster_name, "--json"]) == 0
        shown = json.loads(_read_stdout(capsys))
        expected = css.call("GET", f"/api/v1/clusters/{css.cluster_id}")
        shown["summary"]["facts"][2] = expected["summary"]["facts"][2]  # the speed may only be known on a later read
        assert shown == expected | {"route": None}
        assert run(["cluster", "show", css.cluster_name]) == 0
        assert shown["nodes"][2]["url"] in _read_stdout(capsys)
        assert run(["cluster", "show", "missing"]) == 4
    assert list(home.iterdir()) == []


def _read_stdout(capsys) -> str:
    return capsys.readouterr().out


def test_local_only_commands_reject_url(home, monkeypatch, capsys, unreachable_url):
    monkeypatch.setenv("SHARDLIFT_URL", unreachable_url)
    for command in ("credentials", "serve", "demo", "emulate"):
        assert run([command]) == 2
        err = capsys.readouterr().err
        assert (f"`shardlift {command}`" in err, "--url" in err) == (True, True)
    assert list(home.iterdir()) == []


def test_profile_token_is_not_sent_to_other_servers(home, capsys):
    with serve_responses((200, {}, b'{"total": 0, "clusters": []}')) as (url, received):
        profile = {"url": url, "project_id": "p", "project": "p", "ak": "a", "sk": "s", "token": "of-the-profile"}
        lines = [f'{name} = "{value}"' for name, value in profile.items()]
        (home / "credentials.toml").write_text("\n".join(["[default]", *lines]))
        assert run(["--url", f"{url}/", "cluster", "list"]) == 0
        assert received[0].headers["X-Auth-Token"] == "of-the-profile"
        assert run(["--url", url.replace("127.0.0.1", "localhost"), "cluster", "list"]) == 2
        assert len(received) == 1
    assert "set SHARDLIFT_TOKEN" in capsys.readouterr().err


def test_client_retries_when_server_is_busy():
    pauses = []
    with serve_responses((503, {}, b""), (429, {}, b'{"error_msg": "slowly"}'), (200, {}, b'{"a": 1}')) as (
        url,
        received,
    ):
        assert make_client(url, pauses).get("a b", "c/d", limit=3) == {"a": 1}
    assert [request.path for request in received] == ["/api/v1/a%20b/c%2Fd?limit=3"] * 3
    assert len(pauses) == 2


def test_unreachable_server_error_includes_url(unreachable_url):
    pauses = []
    with pytest.raises(ShardliftError) as raised:
        make_client(unreachable_url, pauses).get("clusters")
    assert unreachable_url.removeprefix("http://") in raised.value.message
    assert raised.value.value == unreachable_url
    assert "shardlift serve" in raised.value.remedy
    assert len(pauses) == 2


def test_server_errors_preserve_type_value_and_remedy():
    body = json.dumps({"error": "not_found", "message": "cluster not found", "remedy": "look", "value": "x"}).encode()
    with (
        serve_responses((404, {}, body)) as (url, _),
        pytest.raises(NotFoundError, match="cluster not found") as raised,
    ):
        make_client(url).get("clusters", "x")
    assert (raised.value.remedy, raised.value.value) == ("look", "x")


@pytest.mark.parametrize(
    "answer",
    [
        pytest.param((401, {}, b"{}"), id="unauthorized"),
        pytest.param((200, {}, b"<html>"), id="html"),
        pytest.param((200, {}, b"[]"), id="array"),
        pytest.param((500, {}, b"oh"), id="server-error"),
        pytest.param((302, {"Location": "/elsewhere"}, b""), id="redirect"),
    ],
)
def test_unexpected_response_raises_error_with_remedy(answer, wording):
    with serve_responses(answer) as (url, received), pytest.raises(ShardliftError) as raised:
        make_client(url).get("clusters")
    assert raised.value.message == wording
    assert raised.value.remedy
    assert len(received) == 1


@pytest.mark.parametrize("answer", [(200, {}, b'{"name": "a"}'), (400, {}, b'{"error": {}, "message": {}}')])
def test_response_from_non_shardlift_server_raises_error(answer):
    with serve_responses(answer) as (url, _), pytest.raises(ShardliftError):
        make_client(url).fetch_all("clusters")


_OK = (200, {}, b"{}")
_NO_ROUTE = (404, {}, b'{"errCode": "CSS.0016"}')


@pytest.mark.parametrize("answer", [_OK, _NO_ROUTE])
@pytest.mark.parametrize(("revision", "outdated"), [(None, "the server"), (API_REVISION + 1, "this command")])
def test_server_with_different_revision_is_refused(answer, revision, outdated):
    with serve_responses(answer, revision=revision) as (url, _), pytest.raises(ShardliftError) as raised:
        make_client(url).get("clusters")
    assert raised.value.remedy.startswith(f"update {outdated} ")


@pytest.mark.parametrize("answer", [_OK, _NO_ROUTE, (502, {}, b"Bad Gateway")])
def test_server_without_revision_receives_no_change(answer):
    with serve_responses(answer, _OK, revision=None) as (url, received), pytest.raises(ShardliftError):
        make_client(url).post("tasks", "shop", "abort")
    assert [request.command for request in received] == ["GET"]


def test_change_is_sent_once_the_revision_is_known():
    with serve_responses(_NO_ROUTE, _OK, _OK) as (url, received):
        client = make_client(url)
        client.post("tasks", "shop", "pause")
        client.post("tasks", "shop", "resume")
    assert [request.command for request in received] == ["GET", "POST", "POST"]


def test_revision_of_a_read_needs_no_extra_request():
    with serve_responses(_OK, _OK) as (url, received):
        client = make_client(url)
        client.get("tasks", "shop")
        client.post("tasks", "shop", "pause")
    assert [request.command for request in received] == ["GET", "POST"]


def test_proxy_error_is_not_reported_as_a_different_revision():
    with (
        serve_responses((502, {}, b"Bad Gateway"), revision=None) as (url, _),
        pytest.raises(ShardliftError, match="returned 502"),
    ):
        make_client(url).get("clusters")


@pytest.mark.parametrize("url", ["", "shardlift:8450", "file:///etc/passwd", "http://", "http://[", "http://a:b@host"])
def test_client_rejects_invalid_url(url):
    with pytest.raises(UsageError) as raised:
        make_client(url)
    assert (raised.value.field, raised.value.value) == ("--url", url)


@pytest.mark.parametrize("token", ["the-secret\nand more", "the-secret-\u20ac"])
def test_invalid_token_is_not_printed(home, monkeypatch, capsys, token, unreachable_url):
    monkeypatch.setenv("SHARDLIFT_TOKEN", token)
    assert run(["--url", unreachable_url, "cluster", "list", "--json"]) == 2
    out, err = capsys.readouterr()
    assert json.loads(out)["field"] == "SHARDLIFT_TOKEN"
    assert "secret" not in out + err
