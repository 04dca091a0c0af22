"""A browser test that a restore shows its progress, and does not look like an outage."""

import re

import pytest
from playwright.sync_api import BrowserContext, expect

from tests.support.browser.site import WebUiServer, click_button, expect_headline, locate_fact


@pytest.mark.long
def test_restore_is_shown_as_work_in_progress(site: WebUiServer, context: BrowserContext) -> None:
    site.add_cluster("books", "opensearch:2.19.4", 3, {"speed": 60, "data_bytes": "500GiB"})
    site.run_command("snapshot", "create", "books", "--name", "saved", "--indices", "index-1")
    result = site.sign_in(context, "/clusters/books/snapshots")
    result.get_by_label("Replace existing indices").check()
    click_button(result, "Restore")
    result.get_by_label("Name of the target cluster").fill("books")
    click_button(result, "Restore")
    expect(result.locator("#restores")).to_contain_text("books is restoring 1 index")

    cluster = context.new_page()
    cluster.goto(f"{site.url}/clusters/books")
    expect_headline(cluster, "books is restoring 1 index from the snapshot saved")
    expect(locate_fact(cluster, "Action required").first).to_have_text(re.compile("^No"))
    expect(locate_fact(cluster, "Progress").first).to_contain_text("of 3 shards")

    expect(result.locator("#restores")).to_contain_text("Restored 1 index")
    expect(result.locator("#restore-notes")).to_contain_text("before-restore-")
    expect_headline(cluster, "books is healthy")
