"""Tests that each web UI state matches the cluster, is accessible, and fits a mobile screen."""

import re

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page, expect

from tests.support.browser.gallery import Gallery
from tests.support.browser.site import WebUiServer, locate_fact

# The headline of each state, and whether operator action is required.
STATES = {
    "well": ("crm-customers is healthy. OpenSearch 3.8.0 is available", None),
    "ready": ("reviews can be upgraded to OpenSearch 3.8.0 now", None),
    "blocked": ("geo-index cannot be upgraded to OpenSearch 3.8.0 yet. Fix 2 issues first", None),
    "silent": ("shop has been unreachable since", "Yes"),
    "red": ("invoices is red: 5 shards have no started copy", "Yes"),
    "approval": ("logs-eu is waiting for approval: the canary", "Yes"),
    "by_hand": ("prod-eu is waiting for you", "Yes"),
    "window": ("sessions will start automatically on", "No"),
    "paused": ("metrics is paused after node", "Yes"),
    "failed": ("audit-log: audit-log-ess-esn-3-1 failed to start. Unrecognized VM option 'Nonsense'", "Yes"),
    "aborted": ("orders: orders-ess-esn-3-1 is down. Unrecognized VM option", "Yes"),
    "done": ("books was upgraded to OpenSearch 3.4.0", None),
    "old_indices": ("mail-archive is waiting for you: 5 indices are too old for Elasticsearch 9.2.8", "Yes"),
    "running": ("search-prod: upgrading node", "No"),
    "hundred": ("warehouse: upgrading node", "No"),
}
OTHER_PATHS = (
    "/", "/?group=version", "/add", "/wall", "/activity", "/releases", "/help", "/nowhere", "/sign-in",
    "/help/scripting",
    "/share", "/clusters/reviews/snapshots", "/clusters/reviews/rebuild", "/clusters/reviews/nodes/replace",
    "/clusters/reviews/remove", "/clusters/reviews/upgrade/commands?image=3.4.0",
)  # fmt: skip


def assert_page_matches_cluster(site: WebUiServer, page: Page, name: str) -> None:
    """Assert that the node status and progress on the page match the cluster and task in the API."""
    nodes, state_text = site.call_api("GET", f"clusters/{name}")["nodes"], page.locator("#state").inner_text()
    tasks = site.call_api("GET", f"clusters/{name}/tasks")["tasks"]
    if name in {"search-prod", "warehouse", "shop"}:  # still changing, or unreachable
        return
    down = [node["name"] for node in nodes if node["version"] is None]
    assert sorted(set(re.findall(r"([\w-]+-esn-\d+-1) is down", state_text))) == down, state_text
    if page.locator("#progress").count():
        done = f"{tasks[0]['nodes_completed']} of {len(nodes)} nodes done"
        expect(page.locator("#progress")).to_have_attribute("aria-label", done)
        assert tasks[0]["nodes_completed"] <= sum(node["version"] == "3.4.0" for node in nodes)


@pytest.mark.long
def test_each_ui_state_is_accurate_accessible_and_responsive(site: WebUiServer, browser: Browser) -> None:
    """Check the light theme on a narrow screen and the dark theme on a wide one.

    The dark theme differs only in color, so its accessibility check is limited to contrast.
    """
    axe, paths = Axe(), Gallery(site).create_states(*STATES)
    below = [f"{paths['failed']}/{rest}" for rest in ("nodes/3", "history", "more", "rules")]
    for scheme, width, rules in (("light", 320, {}), ("dark", 1920, {"runOnly": ["color-contrast"]})):
        with browser.new_context(color_scheme=scheme, viewport={"width": width, "height": 800}) as context:
            page = site.sign_in(context)
            others = (*OTHER_PATHS, *below, f"{paths['hundred']}/wall") if scheme == "light" else ("/", "/wall", "/add")
            for state, path in (*reversed(paths.items()), *(("", path) for path in others)):
                assert page.goto(site.url + path).status == (404 if path == "/nowhere" else 200), path
                if state and scheme == "light":
                    headline, must_act = STATES[state]
                    expect(page.locator("h1")).to_contain_text(headline)
                    expected = [re.compile(rf"^{must_act}\b")] if must_act else []
                    expect(locate_fact(page, "Action required")).to_have_text(expected)
                    assert page.locator("main .btn.main:not(.wide-only):visible").count() <= (must_act != "No"), state
                    assert_page_matches_cluster(site, page, headline.split()[0].rstrip(":"))
                result = axe.run(page, options={"resultTypes": ["violations"], **rules})
                assert result.violations_count == 0, f"{path}: {result.generate_report()}"
                assert page.evaluate("document.documentElement.scrollWidth") <= width, path
            page.goto(site.url + paths["blocked"])
            expect(page.locator(".todo")).to_contain_text("3.6 GiB of 97.7 GiB are free")
            page.goto(site.url)
            assert page.title().startswith("✖ 5 of 15 clusters have problems, and 4 are waiting for you")
            assert page.locator("tbody th").all_inner_texts()[:5] == [
                " audit-log",
                " geo-index",
                " invoices",
                " orders",
                " shop",
            ]
