"""Fixtures for a server with simulated clusters and for Debian's Chromium."""

import json
import re
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, BrowserContext, Locator, Page, expect, sync_playwright

from shardlift.cli.connection.local_server import find_local_server
from tests.support import needs
from tests.support.cli_process import ShardliftProcess, run_cli_command

_START_TIMEOUT_S = 300
_PAGE_TIMEOUT_MS = 180_000  # generous, because the machine may be running other tests
expect.set_options(timeout=_PAGE_TIMEOUT_MS)


@dataclass
class WebUiServer:
    """A server process and its state directory. The port stays the same across restarts."""

    home: Path
    port: int
    process: ShardliftProcess | None = field(default=None)

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def start(self) -> None:
        self.process = ShardliftProcess(self.home, "serve", "--port", str(self.port), output=self.home / "server.log")
        deadline_s = time.monotonic() + _START_TIMEOUT_S
        while find_local_server(self.home) is None:
            assert self.process.poll() is None, (self.home / "server.log").read_text()
            assert time.monotonic() < deadline_s, "the server is not listening"
            time.sleep(0.1)

    def kill(self) -> None:
        assert self.process is not None, "the server must be running"
        self.process.kill()
        self.process.wait(10)

    def run_command(self, *words: str) -> dict[str, object]:
        """Run a Shardlift command on this state directory and return its JSON output."""
        result: dict[str, object] = json.loads(run_cli_command(self.home, *words, "--json"))
        return result

    def call_api(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        """Send a request to the native API as the owner of the state directory."""
        server = find_local_server(self.home)
        assert server is not None, "the server must be running"
        status, response = server.send(method, f"/api/v1/{path}", None if body is None else json.dumps(body).encode())
        assert status < 300, response
        result: dict[str, Any] = json.loads(response)
        return result

    def add_cluster(self, name: str, image: str, nodes: int, simulation: dict[str, object]) -> None:
        body = {"name": name, "image": image, "nodes": {"ess": nodes}, "zones": ["a", "b", "c"], "driver": "sim"}
        operation = self.call_api("POST", "clusters", {**body, "simulation": simulation})
        while operation["status"] == "RUNNING":
            operation = self.call_api("GET", f"operations/{operation['operation_id']}?wait_s=10")
        assert operation["status"] == "SUCCESS", operation

    def add_default_cluster(self, name: str, speed: int = 60) -> None:
        self.add_cluster(name, "opensearch:2.19.4", 3, {"speed": speed})

    def start_upgrade(self, name: str, *args: str) -> str:
        """Start an upgrade, and return the path of its page."""
        return f"/tasks/{self.run_command('upgrade', name, '--to', 'opensearch:3.4.0', *args)['task_id']}"

    def sign_in(self, context: BrowserContext, path: str = "/", *args: str) -> Page:
        """Return a new page that shows this path, signed in by `shardlift open`."""
        page = context.new_page()
        page.goto(str(self.run_command("open", *args)["url"]))
        page.goto(self.url + path)
        return page


def locate_fact(page: Page, label: str) -> Locator:
    return page.locator("#facts div", has_text=label).locator("dd")


def click_button(page: Page, name: str) -> None:
    """Click a button, or a link styled as a button."""
    page.locator("main .btn:visible").filter(has_text=re.compile(rf"^\s*{re.escape(name)}")).first.click()


@pytest.fixture
def site(fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[WebUiServer]:
    with run_web_ui_server(fast_home, monkeypatch) as server:
        yield server


@contextmanager
def run_web_ui_server(state_dir: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[WebUiServer]:
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "30")  # a busy machine can stall a process for seconds
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    server = WebUiServer(state_dir, port)
    server.start()
    try:
        yield server
    finally:
        if server.process is not None and server.process.poll() is None:
            server.kill()


@pytest.fixture
def browser() -> Iterator[Browser]:
    """A browser for one test. While it is open, no asynchronous test can run in this process."""
    program = needs.require_chromium()
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program, args=["--disable-dev-shm-usage"])


@pytest.fixture
def context(browser: Browser) -> Iterator[BrowserContext]:
    """A browser context without cookies. Any JavaScript error fails the test."""
    errors: list[str] = []
    with browser.new_context() as new_context:
        new_context.set_default_timeout(_PAGE_TIMEOUT_MS)
        new_context.on("weberror", lambda error: errors.append(str(error.error)))
        yield new_context
    assert errors == []


def expect_headline(page: Page, text: str) -> None:
    """Wait until the page's headline contains the given text."""
    expect(page.locator("h1")).to_contain_text(text)
