"""Browser test of the page of an index rebuild."""

from pathlib import Path

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import BrowserContext, Page, expect

from tests.support.browser.site import WebUiServer, click_button, expect_headline, locate_fact
from tests.support.clusters.state_file import backdate_indices_on_disk

OLD_INDICES = "/clusters/books/rebuild?image=opensearch:3.4.0"


def check_layout(page: Page, screenshot: Path) -> None:
    """Check that the page is accessible, and fits a phone and a desktop."""
    for width in (390, 1280):
        page.set_viewport_size({"width": width, "height": 800})
        page.screenshot(path=screenshot.with_name(f"{screenshot.name}-{width}.png"), full_page=True)
        assert page.evaluate("document.documentElement.scrollWidth") <= width
    result = Axe().run(page, options={"resultTypes": ["violations"]})
    assert result.violations_count == 0, result.generate_report()


@pytest.mark.long
def test_rebuild_stays_on_its_page_after_a_restart_a_stop_and_a_second_run(
    site: WebUiServer, context: BrowserContext, tmp_path: Path
) -> None:
    site.add_cluster("books", "opensearch:2.19.4", 3, {"speed": 20, "indices": 4, "data_bytes": 20 * 2**30})
    site.kill()
    backdate_indices_on_disk(site.home)
    site.start()
    page = site.sign_in(context, OLD_INDICES)
    click_button(page, "Rebuild")
    expect(page.locator("#afterward")).to_contain_text("index-1 is now rebuilt-2-index-1")
    first_run = page.url

    site.kill()
    site.start()
    page.goto(site.url + OLD_INDICES)  # it offers no second rebuild
    assert page.url == first_run
    expect_headline(page, "books is rebuilding old indices")
    expect(page.locator("#remaining")).to_contain_text("index-4")
    check_layout(page, tmp_path / "running")
    click_button(page, "Stop the rebuild")
    expect_headline(page, "The rebuild of books was stopped")
    check_layout(page, tmp_path / "stopped")

    click_button(page, "Show the remaining indices")
    check_layout(page, tmp_path / "old-indices")
    click_button(page, "Rebuild")
    expect_headline(page, "The rebuild of books has finished")
    expect(page.locator("#afterward")).to_contain_text("They never expire")
    expect(locate_fact(page, "Indices")).to_contain_text("rebuilt")
    check_layout(page, tmp_path / "finished")

    page.goto(site.url + OLD_INDICES)
    expect(page.locator("#results tbody th")).to_have_count(4)
    page.locator("#results tr", has_text="rebuilt-2-index-1").get_by_role("link").click()
    assert page.url == first_run
