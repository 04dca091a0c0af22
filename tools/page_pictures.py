"""Take the manual's web UI screenshots, using a real upgrade under load and several simulated clusters."""

import argparse
import asyncio
import os
import sys
from pathlib import Path
from urllib.parse import urlsplit

from playwright.sync_api import Browser, Page, expect, sync_playwright

from shardlift.cli.logging_setup import configure_cli_logs, configure_logs
from shardlift.demo.environment import DemoOptions, open_demo_environment, run_under_load
from shardlift.demo.runner import QUICK_BOOT
from shardlift.demo.server import run_demo_server
from tests.support import needs
from tests.support.browser.gallery import Gallery, wait_for_condition
from tests.support.browser.site import WebUiServer, click_button

_TIMEOUT_MS = 900_000
_SIMULATED = ("hundred", "running", "failed", "silent", "window", "old_indices", "done", "well", "paused")


def open_signed_in_page(
    site: WebUiServer, browser: Browser, path: str, width: int = 1280, *, dark: bool = False
) -> Page:
    page = browser.new_page(viewport={"width": width, "height": 720}, color_scheme="dark" if dark else "light")
    page.goto(site.call_api("POST", "page-links", {"person": "ops"})["url"])
    page.goto(site.url + path)
    return page


def wait_for_headline(page: Page, text: str) -> None:
    expect(page.locator("h1")).to_contain_text(text, timeout=_TIMEOUT_MS)


def take_screenshots(site: WebUiServer, directory: Path) -> None:
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=needs.require_chromium(), args=["--disable-dev-shm-usage"])
        page = open_signed_in_page(site, browser, "/clusters/demo")
        page.wait_for_timeout(30_000)  # collect baseline metrics before the upgrade
        page.goto(f"{site.url}/clusters/demo/upgrade?image=opensearch:3.4.0&canary=yes")
        click_button(page, "Start the upgrade")
        wait_for_headline(page, "approval: the canary")
        expect(page.locator("#log")).to_be_visible(timeout=_TIMEOUT_MS)
        page.wait_for_timeout(15_000)
        page.screenshot(path=directory / "page-approval.png", clip={"x": 0, "y": 0, "width": 1280, "height": 640})
        click_button(page, "Approve")
        wait_for_headline(page, "node 3 of 3")
        expect(page.locator("#state")).to_contain_text("is starting with", timeout=_TIMEOUT_MS)
        page.set_viewport_size({"width": 1280, "height": 680})
        page.screenshot(path=directory / "page-running.png")
        wait_for_condition(lambda: site.call_api("GET", urlsplit(page.url).path[1:])["status"] == "SUCCESS")
        Gallery(site, 20).create_states(*_SIMULATED)
        open_signed_in_page(site, browser, "/", dark=True).screenshot(path=directory / "page-list.png")


async def run(directory: Path) -> None:
    def print_progress(text: str) -> None:
        print(text, file=sys.stderr)

    async with (
        open_demo_environment(DemoOptions(documents=8000), print_progress) as environment,
        run_demo_server(environment.settings.home) as url,
    ):
        site = WebUiServer(environment.settings.home, urlsplit(url).port or 0)
        await run_under_load(environment, lambda: asyncio.to_thread(take_screenshots, site, directory), print_progress)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--folder", type=Path, default=Path("docs/images"))
    os.environ.setdefault("SHARDLIFT_JVM_OPTIONS", QUICK_BOOT)
    configure_logs()
    configure_cli_logs()
    asyncio.run(run(parser.parse_args().folder))


if __name__ == "__main__":
    main()
