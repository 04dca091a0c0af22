"""Browser tests of the decisions on a canary that is paused or has failed."""

import pytest
from playwright.sync_api import BrowserContext, expect

from tests.support.browser.site import WebUiServer, click_button, expect_headline

pytestmark = pytest.mark.long


def test_paused_canary_keeps_the_warning_beside_its_approval(site: WebUiServer, context: BrowserContext) -> None:
    site.add_default_cluster("books", speed=200)
    page = site.sign_in(context, site.start_upgrade("books", "--canary"))
    expect_headline(page, "books is waiting for approval")
    site.run_command("task", "pause", "books")
    expect_headline(page, "books is paused at")
    expect(page.get_by_role("button", name="Approve")).to_be_visible()
    expect(page.locator("#state")).to_contain_text("Approval cannot be undone")
    expect(page.locator("#state")).to_contain_text("The last usable snapshot")


def test_abort_at_a_failed_canary_rejects_it_as_the_menu_says(site: WebUiServer, context: BrowserContext) -> None:
    site.add_default_cluster("books", speed=200)
    site.run_command("fault", "add", "books", "no-start", "--node", "2")
    page = site.sign_in(context, site.start_upgrade("books", "--canary"))
    expect_headline(page, "failed")
    site.run_command("fault", "clear", "books", "--all")
    page.locator("#more summary").click()
    expect(page.locator("#choice-abort")).to_contain_text("This rejects the canary")
    page.locator("#choice-abort [name=confirm]").fill("books")
    click_button(page, "Abort the upgrade")
    expect_headline(page, "reverted")
