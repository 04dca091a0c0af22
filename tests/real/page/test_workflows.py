"""Browser tests of web UI workflows, including mobile layouts, multiple tabs, server restarts and guest access."""

import re
from pathlib import Path

import pytest
from playwright.sync_api import Browser, BrowserContext, Page, expect

from tests.support.browser.gallery import Gallery, format_node_name, make_closed_window, wait_for_condition
from tests.support.browser.site import WebUiServer, click_button, expect_headline, locate_fact
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster


def click_link(page: Page, name: str) -> None:
    page.get_by_role("link", name=name, exact=True).first.click()


def fetch_displayed_task(site: WebUiServer, page: Page) -> dict:
    return site.call_api("GET", f"tasks/{page.url.rpartition('/')[2]}")


def fetch_node_versions(site: WebUiServer, cluster: str) -> list[str | None]:
    return [node["version"] for node in site.call_api("GET", f"clusters/{cluster}")["nodes"]]


def test_new_user_can_add_real_or_simulated_cluster(site: WebUiServer, context: BrowserContext) -> None:
    cluster = RestCluster([RestNode(f"data-{at}") for at in range(3)])
    with serve_cluster(cluster) as url:
        cluster.http_address = url.removeprefix("http://")
        page = site.sign_in(context)
        page.get_by_label("Node URL").fill(f"{url.replace('http', 'ftp')}")
        page.get_by_label("Username", exact=True).fill("ops")
        page.get_by_label("Password", exact=True).fill("open sesame")
        click_button(page, "Check this cluster")
        expect(page.locator("[name=url]")).to_have_attribute("aria-invalid", "true")
        expect(page.get_by_label("Username", exact=True)).to_have_value("ops")
        assert "sesame" not in page.content()

        page.get_by_label("Node URL").fill(url)
        page.get_by_label("Password", exact=True).fill("open sesame")
        click_button(page, "Check this cluster")
        expect_headline(page, "books can be upgraded to OpenSearch 3.10.1")
        assert site.call_api("GET", "clusters")["total"] == 0, "a check stores nothing"
        click_button(page, "Add this cluster")
        expect_headline(page, "books is healthy")
        click_link(page, "Change credentials")
        expect(page.get_by_label("Node URL")).to_have_value(url)
        click_button(page, "Save")
        expect_headline(page, "books is healthy")
        click_button(page, "Show the plan")
        expect(page.get_by_label("wait for my approval")).to_be_checked()
        expect(page.locator("#plan")).to_contain_text("It shows the command to run")

        click_link(page, "books")
        click_link(page, "Remove from Shardlift")
        page.get_by_label("To confirm").fill("books")
        click_button(page, "Remove")
    click_button(page, "Start the simulation")
    expect_headline(page, "trial can be upgraded to OpenSearch 3.8.0 now")
    assert len(fetch_node_versions(site, "trial")) == 6


def plan_and_start_upgrade(page: Page) -> None:
    """Start an upgrade from the form, verifying that errors appear next to their field and Enter does not start it."""
    click_link(page, "books")
    click_button(page, "Show the plan")
    page.locator("[name=image]").select_option("opensearch:3.4.0")
    page.get_by_label("wait for my approval").check()
    page.get_by_label("searches take longer").fill("-5")
    page.get_by_label("searches take longer").press("Enter")
    expect(page.locator("#error-search_latency_ms")).to_have_text("It cannot be -5. Specify a number, 0 or greater.")
    expect(page.get_by_label("wait for my approval")).to_be_checked()
    page.get_by_label("searches take longer").fill("")
    click_button(page, "Update the plan")
    expect_headline(page, "books can be upgraded to OpenSearch 3.4.0 now")
    expect(page.locator("h1")).to_be_in_viewport()
    click_button(page, "Start the upgrade")


def test_full_upgrade_workflow_in_browser(site: WebUiServer, context: BrowserContext, tmp_path: Path) -> None:
    """Covers the check, start, approval, pause, resume, failure, retry and report download."""
    site.add_cluster("books", "opensearch:2.19.4", 6, {"speed": 2})  # enough time to pause it before the last node
    site.add_default_cluster("shelf")
    page = site.sign_in(context)
    plan_and_start_upgrade(page)
    expect_headline(page, "approval: the canary")
    assert sorted(fetch_node_versions(site, "books")) == [*["2.19.4"] * 5, "3.4.0"]
    (new,) = (node for node in site.call_api("GET", "clusters/books")["nodes"] if node["version"] == "3.4.0")
    expect(page.locator("#approval")).to_contain_text(new["url"])
    page.locator("#node-1 summary").click()
    click_button(page, "More")
    page.get_by_label("To confirm").fill("boo")
    site.call_api("POST", f"tasks/{fetch_displayed_task(site, page)['task_id']}/approve")
    expect_headline(page, "books: upgrading node")
    expect(page.get_by_label("To confirm")).to_have_value("boo")
    expect(page.locator("#node-1 .did")).to_contain_text("Waiting for an operator")
    expect(page.locator("#node-1 .did")).to_be_visible()
    page.keyboard.press("Escape")
    click_button(page, "Pause")
    expect_headline(page, "until you resume it")
    assert fetch_displayed_task(site, page)["waits"]["kind"] == "pause"
    click_button(page, "More")
    click_button(page, "Fail the next node")
    expect(page.locator("#notice")).to_contain_text("will fail to start")
    click_button(page, "Resume")

    expect_headline(page, "failed to start. Unrecognized VM option 'Nonsense'")
    expect(page.locator(".log .hit")).to_be_in_viewport()
    assert fetch_node_versions(site, "books").count(None) == 1
    expect(locate_fact(page, "Action required")).to_contain_text("is down")
    context.grant_permissions(["clipboard-read"])
    click_button(page, "Copy the error")
    expect(page.locator("#news")).to_have_text("Copied")
    assert "Node start: the engine process exited" in page.evaluate("navigator.clipboard.readText()")
    click_button(page, "Retry")
    expect_headline(page, "books was upgraded to OpenSearch 3.4.0")
    assert (fetch_node_versions(site, "books"), page.title()) == (["3.4.0"] * 6, "✔ 6/6 books - Shardlift")
    expect(page.locator("#rules")).to_contain_text("All restored")
    assert "will retry" not in page.locator("#state").inner_text()

    with page.expect_download() as download:
        click_button(page, "Download the report")
    download.value.save_as(tmp_path / "report.html")
    report = (tmp_path / "report.html").read_text()
    assert ("approved the canary" in report, "/assets/" in report) == (True, False)
    click_button(page, "Next: shelf")
    expect_headline(page, "shelf can be upgraded to OpenSearch 3.4.0 now")


@pytest.mark.long
def test_action_is_required_for_down_node_but_not_maintenance_window(
    site: WebUiServer, context: BrowserContext
) -> None:
    site.add_default_cluster("books")
    site.call_api(
        "POST", "faults", {"cluster": "books", "kind": "no-start", "node": format_node_name("books", 3), "times": 1}
    )
    page = site.sign_in(context, "/clusters/books/upgrade")
    page.locator("[name=window]").fill(make_closed_window())
    click_button(page, "Update the plan")
    assert "immediately" not in page.locator("#plan").inner_text()
    click_button(page, "Start the upgrade")
    expect_headline(page, "books will start automatically on")
    expect(locate_fact(page, "Action required")).to_have_text("No")
    assert page.locator(".btn.main").count() == 0
    click_button(page, "More")
    click_button(page, "Start now")
    assert fetch_displayed_task(site, page)["policy"]["windows"], "the checkbox was not selected"
    page.get_by_label("Yes, outside the maintenance window").check()
    click_button(page, "Start now")

    expect_headline(page, "books-ess-esn-3-1 failed to start")
    click_button(page, "More")
    for typed in ("shelf", "books"):
        page.get_by_label("To confirm").fill(typed)
        click_button(page, "Abort the upgrade")
        if typed == "shelf":
            expect(page.locator("#error-confirm")).to_contain_text("The cluster's name is books")
            expect(page.locator("#choice-terminal")).to_contain_text("shardlift task abort")
    expect_headline(page, "books: books-ess-esn-3-1 is down. Unrecognized VM option")
    expect(locate_fact(page, "Action required")).to_contain_text("Yes")
    click_button(page, "Repair")
    expect(page.locator("#node-1")).to_contain_text("will be repaired")
    click_button(page, "Start the upgrade")
    expect_headline(page, "books was upgraded to OpenSearch 3.8.0")
    assert fetch_node_versions(site, "books") == ["3.8.0"] * 3


@pytest.mark.long
def test_multi_hop_upgrade_takes_snapshot_and_rebuilds_indices(site: WebUiServer, context: BrowserContext) -> None:
    site.add_cluster("mail", "elasticsearch:7.17.28", 3, {"speed": 200})
    page = site.sign_in(context, "/clusters/mail/upgrade")
    page.locator("[name=image]").select_option("elasticsearch:9.2.8")
    click_button(page, "Plan with the changed options")
    expect_headline(page, "mail can be upgraded to Elasticsearch 9.2.8 in 2 hops now")
    assert site.call_api("GET", "clusters/mail/tasks")["total"] == 0, "the plan for this release has not been reviewed"
    click_button(page, "Start the upgrade")
    expect_headline(page, "mail is waiting for you: 5 indices are too old")
    snapshots = site.call_api("GET", "clusters/mail/snapshots")["snapshots"]
    assert [snapshot["state"] for snapshot in snapshots] == ["SUCCESS"], "before the first hop"
    click_link(page, "Clusters")
    click_link(page, "1 waiting for you")
    expect(page.locator("#clusters")).to_contain_text("hop 1 of 2 is done")
    click_link(page, "mail")
    page.locator("#stages a").first.click()
    expect(page.locator("#old tbody tr")).to_have_count(5)
    click_button(page, "Rebuild and continue")
    expect_headline(page, "mail is healthy. Elasticsearch 9.5.3 is available")  # the cluster page also updates live
    assert fetch_node_versions(site, "mail") == ["9.2.8"] * 3


@pytest.mark.long
def test_group_upgrade_keeps_order_across_server_restart(site: WebUiServer, context: BrowserContext) -> None:
    for name in ("east", "north", "west"):
        site.add_default_cluster(name)
    page = site.sign_in(context)
    click_link(page, "Group by version")
    click_button(page, "Select none")
    expect(page.get_by_role("checkbox", checked=True)).to_have_count(0)
    click_button(page, "Select all")
    page.get_by_role("checkbox", name="north").uncheck()
    click_button(page, "Check these clusters")
    expect_headline(page, "2 of 2 clusters can be upgraded to OpenSearch 3.8.0 now")
    page.get_by_label("Place of east").fill("3")
    page.get_by_label("wait for my approval").check()
    click_button(page, "Start in this order")
    expect_headline(page, "west is waiting for you during its upgrade to OpenSearch 3.8.0")
    site.kill()
    site.start()
    page.reload()
    expect(page.locator("tr", has_text="east")).to_contain_text("Starts after west")
    assert site.call_api("GET", "clusters/east/tasks")["total"] == 0
    click_link(page, "Task")
    click_button(page, "Approve")
    click_link(page, "Clusters")
    expect(page.locator("tr", has_text="east")).to_contain_text("approval")
    assert (fetch_node_versions(site, "west"), fetch_node_versions(site, "north")) == (["3.8.0"] * 3, ["2.19.4"] * 3)
    click_link(page, "Activity")
    expect(page.locator("tr", has_text="Start the upgrade of a group")).to_contain_text(["east", "west"])


@pytest.mark.long
def test_maintenance_operations_work_and_appear_in_audit_log(site: WebUiServer, context: BrowserContext) -> None:
    """Covers starting a dead node, a snapshot, a restart, a replacement and a zone migration."""
    site.add_cluster("books", "opensearch:2.19.4", 6, {"speed": 200})
    site.call_api("POST", "faults", {"cluster": "books", "kind": "dies", "node": format_node_name("books", 2)})
    page = site.sign_in(context, "/clusters/books")
    click_button(page, "Start books-ess-esn-2-1")
    expect_headline(page, "books is healthy")
    click_link(page, "Take a snapshot")
    page.get_by_label("Name").fill("No Name")
    click_button(page, "Take a snapshot")
    page.locator("[aria-invalid]").fill("nightly")
    click_button(page, "Take a snapshot")
    expect(page.locator("tr", has_text="nightly")).to_contain_text("complete")
    page.get_by_label("New names").fill("old-*")
    click_button(page, "Restore")
    expect(page.locator("#restores")).to_contain_text("Restored 5 indices")
    for link, result in (
        ("Restart nodes", "restarted 6 nodes"),
        ("Replace a node", "replaced 1 node"),
        ("Move nodes to another zone", "moved 2 nodes"),
    ):
        click_link(page, "books")
        click_link(page, link)
        if "zone" in link:
            page.get_by_label("Target zone").fill("a")
            click_button(page, "Show the plan")
            expect(page.locator("#error-target")).to_contain_text("same zone")
            page.get_by_label("Target zone").fill("d")
        click_button(page, "Show the plan")
        click_button(page, "Start")
        expect_headline(page, result)
        page.go_back()
        expect(page.locator("#how")).to_be_visible()  # instead of the browser's form resubmission error
    assert {node["zone"] for node in site.call_api("GET", "clusters/books")["nodes"]} == {"b", "c", "d"}
    click_link(page, "Activity")
    snapshots = ("Take a snapshot", "Restore a snapshot")
    for action in ("Start nodes", *snapshots, "Restart nodes", "Replace a node", "Move nodes to another zone"):
        expect(page.locator("main")).to_contain_text(f"{action}: books")
    page.get_by_label("Only rejected").check()
    click_button(page, "Show")
    expect(page.locator("tbody tr")).to_have_text(
        [re.compile(r"Take a snapshot:\s+books.*Refused: invalid request", re.DOTALL)]
    )


@pytest.mark.long
def test_old_index_finding_links_to_rebuild_page(site: WebUiServer, context: BrowserContext) -> None:
    """After an upgrade to Elasticsearch 8, indices created by version 7 are too old for version 9."""
    site.add_cluster("mail", "elasticsearch:7.17.28", 3, {"speed": 1000})
    task = site.call_api("POST", "clusters/mail/upgrade", {"image": "elasticsearch:8.19.14"})["task_id"]
    wait_for_condition(lambda: site.call_api("GET", f"tasks/{task}")["status"] == "SUCCESS")
    page = site.sign_in(context, "/clusters/mail/upgrade")
    expect_headline(page, "mail cannot be upgraded to Elasticsearch 9.5.3 yet")
    click_button(page, "Rebuild old indices")
    expect_headline(page, "5 indices of mail are too old")
    click_button(page, "Rebuild")
    expect_headline(page, "The rebuild of mail has finished")
    expect(page.locator("#afterward")).to_contain_text("index-1 is now rebuilt-8-index-1")
    click_button(page, "Plan the upgrade")
    expect_headline(page, "mail can be upgraded to Elasticsearch 9.5.3 now")


@pytest.mark.long
def test_index_that_a_page_has_not_listed_is_not_rebuilt(site: WebUiServer, context: BrowserContext) -> None:
    def restore_index(name: str) -> None:
        site.run_command("snapshot", "restore", "mail", "weekly", "--indices", "index-1", "--rename", f"{name}-*")

    site.add_cluster("mail", "elasticsearch:7.17.28", 3, {"speed": 1000})
    site.run_command("snapshot", "create", "mail", "--name", "weekly")
    task = site.call_api("POST", "clusters/mail/upgrade", {"image": "elasticsearch:8.19.14"})["task_id"]
    wait_for_condition(lambda: site.call_api("GET", f"tasks/{task}")["status"] == "SUCCESS")
    page = site.sign_in(context, "/clusters/mail/rebuild?image=elasticsearch:9.5.3")
    expect_headline(page, "5 indices of mail are too old")
    restore_index("late")
    click_button(page, "Rebuild")
    expect(page.locator("p.error")).to_contain_text("the confirmed list lacks late-index-1")
    expect_headline(page, "6 indices of mail are too old")

    page.goto(f"{site.url}/clusters/mail/upgrade?image=elasticsearch:9.5.3&reindex=yes")
    expect_headline(page, "mail can be upgraded")
    restore_index("later")
    click_button(page, "Start the upgrade")
    expect_headline(page, "mail is waiting for you: 1 index is too old")
    expect(page.locator("#old tbody th")).to_have_text(["later-index-1"])
    click_button(page, "Rebuild and continue")
    wait_for_condition(lambda: site.call_api("GET", "clusters/mail/route")["status"] == "SUCCESS")


def test_upgrade_can_be_started_and_aborted_without_javascript(site: WebUiServer, browser: Browser) -> None:
    """Without JavaScript, the task page auto-refreshes, so the menu and node details are separate static pages."""
    site.add_default_cluster("books")
    with browser.new_context(java_script_enabled=False) as context:
        page = site.sign_in(context, "/clusters/books/upgrade?image=opensearch:3.4.0&canary=yes")
        click_button(page, "Start the upgrade")
        # Do not reload here: that could race with the form's redirect or the page's own refresh.
        expect(page.locator("h1")).to_contain_text("is waiting for approval")
        page.locator("#node-1 .cover").click()
        expect(page.locator("tr", has_text="Node start")).to_contain_text("The engine is running as process")
        assert "refresh" not in page.content()
        page.go_back()
        click_button(page, "More")
        page.get_by_label("To confirm").fill("books")
        click_button(page, "Abort the upgrade")
        wait_for_condition(lambda: site.call_api("GET", "clusters/books/tasks")["tasks"][0]["kind"] == "REJECTING")


def set_tab_visibility(page: Page, *, visible: bool) -> None:
    """Simulate moving a tab to the foreground or background."""
    page.evaluate(
        "hidden => { Object.defineProperty(document, 'hidden', { configurable: true, value: hidden });"
        "document.dispatchEvent(new Event('visibilitychange')); }",
        not visible,
    )


@pytest.mark.long
def test_ten_tabs_reconnect_after_server_restart(site: WebUiServer, context: BrowserContext) -> None:
    """Background tabs disconnect, because browsers allow only six connections. A tab catches up once it is visible."""
    path = Gallery(site).approval()
    tabs = [site.sign_in(context, "/clusters/logs-eu")]
    for _ in range(9):
        set_tab_visibility(tabs[-1], visible=False)
        tabs.append(context.new_page())
        tabs[-1].goto(site.url + path)
    set_tab_visibility(tabs[-1], visible=False)
    set_tab_visibility(tabs[0], visible=True)
    site.kill()
    expect(tabs[0].locator("#connection")).to_contain_text("No connection")
    site.start()
    expect(tabs[0].locator("#connection")).to_be_hidden()
    click_button(tabs[0], "Open the upgrade")
    click_button(tabs[0], "Approve")
    for tab in tabs:
        set_tab_visibility(tab, visible=True)
        expect_headline(tab, "logs-eu was upgraded to OpenSearch 3.4.0")
        set_tab_visibility(tab, visible=False)


def test_shared_link_gives_guests_read_only_access_until_revoked(
    site: WebUiServer, browser: Browser, context: BrowserContext
) -> None:
    path = Gallery(site).approval()
    page = site.sign_in(context, path)
    click_button(page, "Share")
    expect(page.get_by_role("alert").filter(has_text="only work on this machine")).to_be_visible()
    link, wall = page.locator("main code").all_inner_texts()
    page.goto(link)
    expect_headline(page, "You are signed in as")
    click_button(page, "Stay")
    expect(page.get_by_role("button", name="Approve")).to_be_visible()

    with browser.new_context(timezone_id="Asia/Kolkata", viewport={"width": 1920, "height": 1080}) as others:
        guest = others.new_page()
        guest.goto(link)
        expect_headline(guest, "logs-eu is waiting for approval")
        assert guest.locator("main form").count() == 0
        utc, local = page.locator("#past time").first.inner_text(), guest.locator("#past time").first.inner_text()
        assert (int(local[3:]) - int(utc[3:])) % 60 == 30 or page.evaluate("new Date().getTimezoneOffset()") % 60
        response = guest.request.post(
            f"{guest.url}/do/approve", form={"csrf": guest.evaluate("document.body.dataset.csrf")}
        )
        assert (response.status, fetch_displayed_task(site, guest)["approved"]) == (403, False)
        guest.goto(wall)
        expect(guest.locator(".count")).to_have_text("0of 6 nodes")
        assert guest.evaluate("document.documentElement.scrollHeight") == 1080
        assert [cookie["expires"] > 0 for cookie in others.cookies()] == [True], "the cookie must be persistent"
        click_button(page, "Share")
        page.locator("#links tr", has_text="wall display").filter(has_text="1 browser").wait_for()
        page.locator("#links tr", has_text="For colleagues").get_by_role("button").last.click()
        expect_headline(page, "Shared links")
        expect(page.locator("#links tr")).to_have_count(3)
        click_button(page, "Revoke all shared links")
        expect_headline(guest, "Sign in")


def test_cross_site_sign_in_form_is_rejected(site: WebUiServer, context: BrowserContext, tmp_path: Path) -> None:
    page = site.sign_in(context)
    token = str(site.run_command("key", "create", "--name", "wall", "--viewer")["token"])
    form = f'<form method="post" action="{site.url}/sign-in"><button name="token" value="{token}">Go</button></form>'
    (tmp_path / "other.html").write_text(form)
    page.goto((tmp_path / "other.html").as_uri())
    page.get_by_role("button").click()
    expect(page.locator("#error")).to_contain_text("from a different site")
    page.get_by_label("paste your project's token").fill(token)
    click_button(page, "Sign in")
    expect_headline(page, ", owner")
    click_button(page, "Switch user")
    expect(page.locator(".account p").first).to_contain_text("), viewer")
    page.goto(site.sign_in(context).url)
    page.set_viewport_size({"width": 320, "height": 600})
    page.locator(".account summary span").evaluate("name => name.textContent = 'a long name (key A8DBF45C)'")
    assert page.evaluate("document.documentElement.scrollWidth") <= 320


@pytest.mark.long
def test_start_button_is_below_options_on_mobile(site: WebUiServer, context: BrowserContext) -> None:
    page = site.sign_in(context, Gallery(site, 20).ready())
    page.set_viewport_size({"width": 375, "height": 700})
    click_button(page, "Review the options")
    start = page.get_by_role("button", name="Start the upgrade")
    expect(start).to_have_count(1)
    assert start.bounding_box()["y"] > page.locator("[name=no_snapshot]:visible").bounding_box()["y"]
