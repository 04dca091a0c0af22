"""Take the manual's web UI screenshots, using a real upgrade under load and several simulated clusters."""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
from pathlib import Path
from urllib.parse import urlsplit

from playwright.sync_api import Browser, Page, expect, sync_playwright

from shardlift.demo.run import QUICK_BOOT
from shardlift.demo.server import serving
from shardlift.demo.stage import DemoOptions, staged, under_load
from shardlift.text.logs import configure_logs, only_warnings
from tests.support import needs
from tests.support.browser.gallery import Gallery, until
from tests.support.browser.site import Site, press

_PATIENCE_MS = 900_000
_SIMULATED = ("hundred", "running", "failed", "silent", "window", "old_indices", "done", "well", "paused")


def signed_in(site: Site, browser: Browser, path: str, width: int = 1280, *, dark: bool = False) -> Page:
    page = browser.new_page(viewport={"width": width, "height": 720}, color_scheme="dark" if dark else "light")
    page.goto(site.ask("POST", "page-links", {"person": "ops"})["url"])
    page.goto(site.url + path)
    return page


def see(page: Page, words: str) -> None:
    expect(page.locator("h1")).to_contain_text(words, timeout=_PATIENCE_MS)


def take(site: Site, folder: Path) -> None:
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=needs.chromium(), args=["--disable-dev-shm-usage"])
        page = signed_in(site, browser, "/clusters/demo")
        page.wait_for_timeout(30_000)  # collect baseline metrics before the upgrade
        page.goto(f"{site.url}/clusters/demo/upgrade?image=opensearch:3.4.0&canary=yes&snapshot=yes")
        press(page, "Start the upgrade")
        see(page, "approval: the canary")
        press(page, "Open the upgrade")
        expect(page.locator("#log")).to_be_visible(timeout=_PATIENCE_MS)
        page.wait_for_timeout(15_000)
        page.screenshot(path=folder / "page-approval.png", clip={"x": 0, "y": 0, "width": 1280, "height": 640})
        press(page, "Approve")
        see(page, "node 3 of 3")
        expect(page.locator("#state")).to_contain_text("is starting with", timeout=_PATIENCE_MS)
        page.set_viewport_size({"width": 1280, "height": 680})
        page.screenshot(path=folder / "page-running.png")
        until(lambda: site.ask("GET", urlsplit(page.url).path[1:])["status"] == "SUCCESS")
        Gallery(site, 20).make(*_SIMULATED)
        signed_in(site, browser, "/", dark=True).screenshot(path=folder / "page-list.png")


async def run(folder: Path) -> None:
    def say(text: str) -> None:
        print(text, file=sys.stderr)

    async with staged(DemoOptions(documents=8000), say) as stage, serving(stage.settings.home) as url:
        site = Site(stage.settings.home, urlsplit(url).port or 0)
        await under_load(stage, lambda: asyncio.to_thread(take, site, folder), say)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--folder", type=Path, default=Path("docs/images"))
    os.environ.setdefault("SHARDLIFT_JVM_OPTIONS", QUICK_BOOT)
    configure_logs()
    only_warnings()
    asyncio.run(run(parser.parse_args().folder))


if __name__ == "__main__":
    main()
