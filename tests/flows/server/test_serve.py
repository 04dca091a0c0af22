"""Tests that `shardlift serve` runs once per state directory and writes secrets to only one file."""

import errno
import json
import os
import pty
import re
import signal
import socket
import stat
import time
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx
import pytest

from shardlift import __version__
from tests.support import needs
from tests.support.api.server_process import read_log_until, run_server_process, spawn_server

pytestmark = pytest.mark.slow


def test_serve_locks_state_dir_hides_secrets_and_exports_audit_log(
    fast_home: Path, shardlift: Callable[..., tuple[int, Any, str]]
) -> None:
    file = fast_home / "audit.log"
    settings = {"host": "0.0.0.0", "smtp_url": "smtp://ann:hush@localhost", "audit_file": file}
    with spawn_server(fast_home, **settings) as first:
        lines = read_log_until(first, "serving")
        served = json.loads((fast_home / "serve.json").read_text())
        url = json.loads(lines[-1])["url"]
        profile = tomllib.loads((fast_home / "credentials.toml").read_text())["default"]
        assert httpx.get(f"{url}/docs", timeout=60).status_code == 200
        assert httpx.get(f"{url}/api/v1/keys", headers={"X-Auth-Token": "hush"}, timeout=60).status_code == 401
        code, _, err = shardlift("serve", "--port", "0")
        assert (code, f"process {first.pid}" in err, served["url"] in err) == (5, True, True), err

        headers = {"X-Auth-Token": served["owner_token"]}
        response = httpx.post(f"{url}/api/v1/projects", json={"name": "one"}, headers=headers, timeout=60)
        assert response.status_code == 201
        end = time.monotonic() + 60
        while not file.exists() or "project.create" not in file.read_text():
            assert time.monotonic() < end, "the record is not in the file"
            time.sleep(0.05)
        first.send_signal(signal.SIGTERM)
        lines += first.stderr.readlines()
        assert first.wait(60) == 0
    assert not (fast_home / "serve.json").exists()
    written = [json.loads(line) for line in file.read_text().splitlines()]
    assert ("project.create", "one", "accepted") in {
        (entry["action"], entry["subject"], entry["outcome"]) for entry in written
    }
    records = [json.loads(line) for line in lines]
    assert all({"timestamp", "level", "event"} <= set(record) for record in records)
    assert {"no_tls", "serving", "sign_in_refused"} <= {record["event"] for record in records}
    assert {record["version"] for record in records if record["event"] == "serving"} == {__version__}
    assert not [line for line in lines for secret in ("hush", profile["sk"], profile["token"]) if secret in line]


def test_serve_restarts_after_kill_and_prints_plain_text_on_terminal(fast_home: Path) -> None:
    with run_server_process(fast_home) as (first, served):
        credentials = fast_home / "credentials.toml"
        before = tomllib.loads(credentials.read_text())["default"]
        assert stat.S_IMODE(credentials.stat().st_mode) == 0o600
        assert before["url"] == served["url"]
        first.kill()
        first.wait(10)
    main, terminal = pty.openpty()
    with os.fdopen(main) as screen, spawn_server(fast_home, terminal=terminal, host="127.0.0.2"):
        os.close(terminal)
        lines = [screen.readline()]
        while "Ctrl-C to stop" not in lines[-1]:
            lines.append(screen.readline())
        assert not [line for line in lines if line.startswith("{") or "SHARDLIFT_TLS_CERT_FILE" in line]
        now = tomllib.loads(credentials.read_text())["default"]
        assert now["url"] == json.loads((fast_home / "serve.json").read_text())["url"], "the profile follows the server"
        assert {key: now[key] for key in ("ak", "sk", "token")} == {key: before[key] for key in ("ak", "sk", "token")}
        path = f"{now['url']}/v1.0/{now['project_id']}/clusters"
        assert httpx.get(path, headers={"X-Auth-Token": now["token"]}, timeout=60).json()["totalSize"] == 0


def test_serve_fails_early_on_busy_port_or_invalid_notification_url(
    shardlift: Callable[..., tuple[int, Any, str]], monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = str(other.getsockname()[1])
        code, out, err = shardlift("serve", "--port", port)
    assert (code, port in err, os.strerror(errno.EADDRINUSE) in err) == (2, True, True), err
    assert not re.search("serving|serves", out + err)
    monkeypatch.setenv("SHARDLIFT_NOTIFY_APPRISE", "nope://hush")
    code, _, err = shardlift("serve", "--port", "0")
    assert (code, "SHARDLIFT_NOTIFY_APPRISE: nope://..." in err) == (2, True), err
    assert [line for line in err.splitlines() if line.startswith("error:")] == wording
    assert not re.search("serving|hush|Traceback|Warning", err)


@pytest.mark.parametrize("host", ["::1", "::"])
def test_server_listens_on_ipv6_address(
    host: str, fast_home: Path, shardlift: Callable[..., tuple[int, Any, str]]
) -> None:
    needs.require_ipv6()
    with run_server_process(fast_home, host=host) as (_, served):
        profile = tomllib.loads((fast_home / "credentials.toml").read_text())["default"]
        assert httpx.URL(profile["url"]).host == host
        assert httpx.URL(served["address"]).host == "::1"
        assert httpx.get(f"{served['address']}/docs", timeout=60, trust_env=False).status_code == 200
        assert shardlift("cluster", "list")[0] == 0


def test_server_stops_without_a_traceback_while_a_page_is_open(
    fast_home: Path, shardlift: Callable[..., tuple[int, Any, str]]
) -> None:
    with spawn_server(fast_home) as server, httpx.Client(timeout=60) as browser:
        url = json.loads(read_log_until(server, "serving")[-1])["url"]
        browser.get(shardlift("open", "--json")[1]["url"])
        with browser.stream("GET", f"{url}/live/wall", headers={"accept": "text/event-stream"}) as stream:
            events = stream.iter_lines()
            assert next(events) == "event: news"
            server.send_signal(signal.SIGTERM)
            assert "Traceback" not in "".join(server.stderr.readlines())
