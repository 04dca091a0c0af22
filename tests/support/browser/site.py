"""Fixtures for a server with simulated clusters and for Debian's Chromium."""

from __future__ import annotations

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

from shardlift.cli.connection.home_server import own_server
from tests.support import needs
from tests.support.quick_start import Shardlift, command

_START_S = 300
_PAGE_MS = 180_000  # generous, because the machine may be running other tests
expect.set_options(timeout=_PAGE_MS)


@dataclass
class Site:
    """A server process and its state directory. The port stays the same across restarts."""

    home: Path
    port: int
    process: Shardlift | None = field(default=None)

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def start(self) -> None:
        self.process = Shardlift(self.home, "serve", "--port", str(self.port), output=self.home / "server.log")
        end_s = time.monotonic() + _START_S
        while own_server(self.home) is None:
            assert self.process.poll() is None, (self.home / "server.log").read_text()
            assert time.monotonic() < end_s, "the server does not listen"
            time.sleep(0.1)

    def kill(self) -> None:
        assert self.process is not None, "it runs"
        self.process.kill()
        self.process.wait(10)

    def run(self, *words: str) -> dict[str, object]:
        """Run a Shardlift command on this state directory and return its JSON output."""
        found: dict[str, object] = json.loads(command(self.home, *words, "--json"))
        return found

    def ask(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        """Send a request to the native API as the owner of the state directory."""
        server = own_server(self.home)
        assert server is not None, "it runs"
        status, answer = server.send(method, f"/api/v1/{path}", None if body is None else json.dumps(body).encode())
        assert status < 300, answer
        found: dict[str, Any] = json.loads(answer)
        return found

    def add(self, name: str, image: str, nodes: int, simulation: dict[str, object]) -> None:
        body = {"name": name, "image": image, "nodes": {"ess": nodes}, "zones": ["a", "b", "c"], "driver": "sim"}
        operation = self.ask("POST", "clusters", {**body, "simulation": simulation})
        while operation["status"] == "RUNNING":
            operation = self.ask("GET", f"operations/{operation['operation_id']}?wait_s=10")
        assert operation["status"] == "SUCCESS", operation

    def create(self, name: str, speed: int = 60) -> None:
        self.add(name, "opensearch:2.19.4", 3, {"speed": speed})

    def upgrade(self, name: str, *words: str) -> str:
        """Start an upgrade, and return the path of its page."""
        return f"/tasks/{self.run('upgrade', name, '--to', 'opensearch:3.4.0', *words)['task_id']}"

    def sign_in(self, context: BrowserContext, path: str = "/", *words: str) -> Page:
        """Return a new page that shows this path, signed in by `shardlift open`."""
        page = context.new_page()
        page.goto(str(self.run("open", *words)["url"]))
        page.goto(self.url + path)
        return page


def fact(page: Page, label: str) -> Locator:
    return page.locator("#facts div", has_text=label).locator("dd")


def press(page: Page, name: str) -> None:
    """Click a button, or a link styled as a button."""
    page.locator("main .btn:visible").filter(has_text=re.compile(rf"^\s*{re.escape(name)}")).first.click()


def approve_without_snapshot(page: Page) -> None:
    press(page, "Approve")
    page.get_by_label("Yes, although this upgrade can never be undone").check()
    press(page, "Approve the canary")


@pytest.fixture
def site(fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    with running_site(fast_home, monkeypatch) as made:
        yield made


@contextmanager
def running_site(home: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "30")  # a busy machine can stall a process for seconds
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    made = Site(home, port)
    made.start()
    try:
        yield made
    finally:
        if made.process is not None and made.process.poll() is None:
            made.kill()


@pytest.fixture
def browser() -> Iterator[Browser]:
    """A browser for one test. While it is open, no asynchronous test can run in this process."""
    program = needs.chromium()
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program, args=["--disable-dev-shm-usage"])


@pytest.fixture
def context(browser: Browser) -> Iterator[BrowserContext]:
    """A browser context without cookies. Any JavaScript error fails the test."""
    errors: list[str] = []
    with browser.new_context() as made:
        made.set_default_timeout(_PAGE_MS)
        made.on("weberror", lambda error: errors.append(str(error.error)))
        yield made
    assert errors == []


def see(page: Page, words: str) -> None:
    """Wait until the page's headline contains the given text."""
    expect(page.locator("h1")).to_contain_text(words)
