"""Test that adopts a secured cluster on real hosts and upgrades it over SSH, using only the web UI."""

import asyncio
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from playwright.sync_api import BrowserContext, expect

from tests.support.browser.site import (
    browser,
    click_button,
    context,
    locate_fact,
    run_web_ui_server,
)
from tests.support.engine.secured import UPGRADE_ACCOUNT
from tests.support.real_hosts.books import HOSTS, BooksCluster
from tests.support.real_hosts.upgrades import (
    UPGRADE_TIMEOUT_S,
    ensure_repository,
    export_credentials,
    fetch_node_versions,
    wait_for_host_cleanup,
)

__all__ = ["browser", "context"]


def test_cluster_is_upgraded_over_ssh_from_web_ui(
    books: BooksCluster, fast_home: Path, context: BrowserContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    books.request(
        "PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_replicas": 1}}
    ).raise_for_status()
    ensure_repository(books)
    export_credentials(books, monkeypatch)
    with run_web_ui_server(fast_home, monkeypatch) as site:
        page = site.sign_in(context)

        def expect_heading(heading: str, timeout_s: float = 180) -> None:
            expect(page.locator("h1")).to_contain_text(heading, timeout=1000 * timeout_s)
            page.screenshot(path=fast_home / f"{heading}.png", full_page=True)

        page.get_by_label("Node URL").fill(books.url)
        page.get_by_label("Username", exact=True).fill(UPGRADE_ACCOUNT[0])
        page.get_by_label("Password", exact=True).fill(UPGRADE_ACCOUNT[1])
        click_button(page, "Check this cluster")
        expect(page.locator("#error-url")).to_contain_text("certificate")
        page.get_by_label("(CA): choose a file").set_input_files(books.ca)
        expect(page.locator("#ca")).to_have_value(re.compile("BEGIN"))
        click_button(page, "Check this cluster")
        expect_heading("books can be upgraded to OpenSearch")
        page.get_by_label("Manage the hosts over SSH").check()
        page.get_by_label("SSH user").fill("ops")
        click_button(page, "Add this cluster")
        expect_heading("books is healthy")

        books.rack.run(HOSTS[1], "sudo systemctl stop opensearch")
        expect_heading("h2 is down")
        click_button(page, "Start h2")
        expect_heading("books is healthy")
        click_button(page, "Show the plan")
        page.locator("[name=image]").select_option("opensearch:3.4.0")
        click_button(page, "Update the plan")
        expect_heading("books can be upgraded to OpenSearch 3.4.0")
        click_button(page, "Start the upgrade")
        expect(page.locator("#state")).to_contain_text("rehearsing the start")
        expect_heading("Preparing books")
        click_button(page, "Stop")
        expect_heading("aborted the operation")
        with ThreadPoolExecutor() as executor:  # Playwright is using this thread's event loop
            executor.submit(asyncio.run, wait_for_host_cleanup(books.rack)).result()
        click_button(page, "Back")
        click_button(page, "Start the upgrade")

        expect_heading("approval: the canary", UPGRADE_TIMEOUT_S)
        assert sorted(fetch_node_versions(books)) == ["2.19.4", "2.19.4", "3.4.0"]
        expect(page.locator("#approval")).to_contain_text("Warnings in its log")
        expect(page.locator("#log")).to_contain_text("INFO")
        expect(locate_fact(page, "Clients affected")).to_contain_text("No")
        expect_heading("is waiting for approval")
        click_button(page, "Approve")
        expect_heading("books was upgraded to OpenSearch 3.4.0", UPGRADE_TIMEOUT_S)
        expect(page.locator("#state")).to_contain_text("root started the upgrade")
    assert fetch_node_versions(books) == ["3.4.0"] * len(HOSTS)
