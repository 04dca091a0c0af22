"""Test that adopts a secured cluster on real hosts and upgrades it over SSH, using only the web UI."""

from __future__ import annotations

import asyncio
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from playwright.sync_api import BrowserContext, expect

from tests.support.browser.site import approve_without_snapshot, browser, context, fact, press, running_site
from tests.support.engine.secured import LOGIN
from tests.support.real_hosts.books import HOSTS, Books
from tests.support.real_hosts.upgrades import UPGRADE_S, log_in, nothing_left, versions_of

__all__ = ["browser", "context"]


def test_an_upgrade_over_ssh_by_clicks(
    books: Books, fast_home: Path, context: BrowserContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    books.call("PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_replicas": 1}}).raise_for_status()
    log_in(books, monkeypatch)
    with running_site(fast_home, monkeypatch) as site:
        page = site.sign_in(context)

        def see(words: str, within_s: float = 180) -> None:
            expect(page.locator("h1")).to_contain_text(words, timeout=1000 * within_s)
            page.screenshot(path=fast_home / f"{words}.png", full_page=True)

        page.get_by_label("Node URL").fill(books.url)
        page.get_by_label("Username", exact=True).fill(LOGIN[0])
        page.get_by_label("Password", exact=True).fill(LOGIN[1])
        press(page, "Check this cluster")
        expect(page.locator("#error-url")).to_contain_text("certificate")
        page.get_by_label("(CA): choose a file").set_input_files(books.ca)
        expect(page.locator("#ca")).to_have_value(re.compile("BEGIN"))
        press(page, "Check this cluster")
        see("books can be upgraded to OpenSearch")
        page.get_by_label("Manage the hosts over SSH").check()
        page.get_by_label("SSH user").fill("ops")
        press(page, "Add this cluster")
        see("books is healthy")

        books.rack.run(HOSTS[1], "sudo systemctl stop opensearch")
        see("h2 is down")
        press(page, "Start h2")
        see("books is healthy")
        press(page, "Show the plan")
        page.locator("[name=image]").select_option("opensearch:3.4.0")
        press(page, "Update the plan")
        see("books can be upgraded to OpenSearch 3.4.0")
        press(page, "Start the upgrade")
        expect(page.locator("#state")).to_contain_text("rehearsing the start")
        see("Preparing books")
        press(page, "Stop")
        see("aborted the operation")
        with ThreadPoolExecutor() as aside:  # Playwright is using this thread's event loop
            aside.submit(asyncio.run, nothing_left(books.rack)).result()
        press(page, "Back")
        press(page, "Start the upgrade")

        see("approval: the canary", UPGRADE_S)
        assert sorted(versions_of(books)) == ["2.19.4", "2.19.4", "3.4.0"]
        expect(page.locator("#approval")).to_contain_text("Warnings in its log")
        expect(page.locator("#log")).to_contain_text("INFO")
        expect(fact(page, "Clients affected")).to_contain_text("No")
        see("is waiting for approval")
        approve_without_snapshot(page)
        see("books was upgraded to OpenSearch 3.4.0", UPGRADE_S)
        expect(page.locator("#state")).to_contain_text("root started the upgrade")
    assert versions_of(books) == ["3.4.0"] * len(HOSTS)
