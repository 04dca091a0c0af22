"""Browser tests of web UI workflows, including mobile layouts, multiple tabs, server restarts and guest access."""

from __future__ import annotations

import re
from pathlib import Path

from playwright.sync_api import Browser, BrowserContext, Page, expect

from tests.support.browser.gallery import Gallery, closed_window, node, until
from tests.support.browser.site import Site, approve_without_snapshot, fact, press, see
from tests.support.clusters.rest_cluster import Member, RestCluster, serving


def follow(page: Page, name: str) -> None:
    page.get_by_role("link", name=name, exact=True).first.click()


def task_of(site: Site, page: Page) -> dict:
    return site.ask("GET", f"tasks/{page.url.rpartition('/')[2]}")


def versions(site: Site, cluster: str) -> list[str | None]:
    return [one["version"] for one in site.ask("GET", f"clusters/{cluster}")["nodes"]]


def test_a_first_visit_leads_to_a_real_cluster_or_a_simulated_one(site: Site, context: BrowserContext) -> None:
    cluster = RestCluster([Member(f"data-{at}") for at in range(3)])
    with serving(cluster) as url:
        cluster.http_address = url.removeprefix("http://")
        page = site.sign_in(context)
        page.get_by_label("Node URL").fill(f"{url.replace('http', 'ftp')}")
        page.get_by_label("Username", exact=True).fill("ops")
        page.get_by_label("Password", exact=True).fill("open sesame")
        press(page, "Check this cluster")
        expect(page.locator("[name=url]")).to_have_attribute("aria-invalid", "true")
        expect(page.get_by_label("Username", exact=True)).to_have_value("ops")
        assert "sesame" not in page.content()

        page.get_by_label("Node URL").fill(url)
        page.get_by_label("Password", exact=True).fill("open sesame")
        press(page, "Check this cluster")
        see(page, "books can be upgraded to OpenSearch 3.8.0")
        assert site.ask("GET", "clusters")["total"] == 0, "a check stores nothing"
        press(page, "Add this cluster")
        see(page, "books is healthy")
        follow(page, "Change credentials")
        expect(page.get_by_label("Node URL")).to_have_value(url)
        press(page, "Save")
        see(page, "books is healthy")
        press(page, "Show the plan")
        expect(page.get_by_label("wait for my approval")).to_be_checked()
        expect(page.locator("#plan")).to_contain_text("It shows the command to run")

        follow(page, "books")
        follow(page, "Remove from Shardlift")
        page.get_by_label("To confirm").fill("books")
        press(page, "Remove")
    press(page, "Start the simulation")
    see(page, "trial can be upgraded to OpenSearch 3.8.0 now")
    assert len(versions(site, "trial")) == 6


def plan_and_start(page: Page) -> None:
    """Start an upgrade from the form, verifying that errors appear next to their field and Enter does not start it."""
    follow(page, "books")
    press(page, "Show the plan")
    page.locator("[name=image]").select_option("opensearch:3.4.0")
    page.get_by_label("wait for my approval").check()
    page.get_by_label("searches take longer").fill("-5")
    page.get_by_label("searches take longer").press("Enter")
    expect(page.locator("#error-search_latency_ms")).to_have_text("It cannot be -5. Specify a number, 0 or greater.")
    expect(page.get_by_label("wait for my approval")).to_be_checked()
    page.get_by_label("searches take longer").fill("")
    press(page, "Update the plan")
    see(page, "books can be upgraded to OpenSearch 3.4.0 now")
    expect(page.locator("h1")).to_be_in_viewport()
    press(page, "Start the upgrade")


def test_an_upgrade_by_clicks(site: Site, context: BrowserContext, tmp_path: Path) -> None:
    """Covers the check, start, approval, pause, resume, failure, retry and report download."""
    site.add("books", "opensearch:2.19.4", 6, {"speed": 2})  # enough time to pause it before the last node
    site.create("shelf")
    page = site.sign_in(context)
    plan_and_start(page)
    see(page, "approval: the canary")
    assert sorted(versions(site, "books")) == [*["2.19.4"] * 5, "3.4.0"]
    (new,) = (one for one in site.ask("GET", "clusters/books")["nodes"] if one["version"] == "3.4.0")
    expect(page.locator("#approval")).to_contain_text(new["url"])
    page.locator("#node-1 summary").click()
    press(page, "More")
    page.get_by_label("To confirm").fill("boo")
    site.ask("POST", f"tasks/{task_of(site, page)['task_id']}/approve")
    see(page, "books: upgrading node")
    expect(page.get_by_label("To confirm")).to_have_value("boo")
    expect(page.locator("#node-1 .did")).to_contain_text("Waiting for an operator")
    expect(page.locator("#node-1 .did")).to_be_visible()
    page.keyboard.press("Escape")
    press(page, "Pause")
    see(page, "until you resume it")
    assert task_of(site, page)["waits"]["kind"] == "pause"
    press(page, "More")
    press(page, "Fail the next node")
    expect(page.locator("#notice")).to_contain_text("will fail to start")
    press(page, "Resume")

    see(page, "failed to start. Unrecognized VM option 'Nonsense'")
    expect(page.locator(".log .hit")).to_be_in_viewport()
    assert versions(site, "books").count(None) == 1
    expect(fact(page, "Action required")).to_contain_text("is down")
    context.grant_permissions(["clipboard-read"])
    press(page, "Copy the error")
    expect(page.locator("#news")).to_have_text("Copied")
    assert "Node start: the engine process exited" in page.evaluate("navigator.clipboard.readText()")
    press(page, "Retry")
    see(page, "books was upgraded to OpenSearch 3.4.0")
    assert (versions(site, "books"), page.title()) == (["3.4.0"] * 6, "✔ 6/6 books - Shardlift")
    expect(page.locator("#rules")).to_contain_text("All unchanged")
    assert "will retry" not in page.locator("#state").inner_text()

    with page.expect_download() as download:
        press(page, "Download the report")
    download.value.save_as(tmp_path / "report.html")
    report = (tmp_path / "report.html").read_text()
    assert ("approved the canary" in report, "/assets/" in report) == (True, False)
    press(page, "Next: shelf")
    see(page, "shelf can be upgraded to OpenSearch 3.4.0 now")


def test_a_window_needs_nobody_and_a_node_that_is_down_does(site: Site, context: BrowserContext) -> None:
    site.create("books")
    site.ask("POST", "faults", {"cluster": "books", "kind": "no-start", "node": node("books", 3), "times": 1})
    page = site.sign_in(context, "/clusters/books/upgrade")
    page.locator("[name=window]").fill(closed_window())
    press(page, "Update the plan")
    assert "immediately" not in page.locator("#plan").inner_text()
    press(page, "Start the upgrade")
    see(page, "books will start automatically on")
    expect(fact(page, "Action required")).to_have_text("No")
    assert page.locator(".btn.main").count() == 0
    press(page, "More")
    press(page, "Start now")
    assert task_of(site, page)["policy"]["windows"], "nobody has ticked the box"
    page.get_by_label("Yes, outside the maintenance window").check()
    press(page, "Start now")

    see(page, "books-ess-esn-3-1 failed to start")
    press(page, "More")
    for typed in ("shelf", "books"):
        page.get_by_label("To confirm").fill(typed)
        press(page, "Abort the upgrade")
        if typed == "shelf":
            expect(page.locator("#error-confirm")).to_contain_text("The cluster's name is books")
            expect(page.locator("#choice-terminal")).to_contain_text("shardlift task abort")
    see(page, "books: books-ess-esn-3-1 is down. Unrecognized VM option")
    expect(fact(page, "Action required")).to_contain_text("Yes")
    press(page, "Repair")
    expect(page.locator("#node-1")).to_contain_text("will be repaired")
    press(page, "Start the upgrade")
    see(page, "books was upgraded to OpenSearch 3.8.0")
    assert versions(site, "books") == ["3.8.0"] * 3


def test_several_steps_with_a_snapshot_and_old_indices(site: Site, context: BrowserContext) -> None:
    site.add("mail", "elasticsearch:7.17.28", 3, {"speed": 200})
    page = site.sign_in(context, "/clusters/mail/upgrade")
    page.locator("[name=image]").select_option("elasticsearch:9.2.8")
    page.get_by_label("Take a snapshot").check()
    press(page, "Start the upgrade")
    see(page, "mail can be upgraded to Elasticsearch 9.2.8 in 2 hops now")
    assert site.ask("GET", "clusters/mail/tasks")["total"] == 0, "nobody had seen the plan of this release"
    press(page, "Start the upgrade")
    see(page, "mail is waiting for you: 5 indices are too old")
    assert [one["state"] for one in site.ask("GET", "clusters/mail/snapshots")["snapshots"]] == ["SUCCESS"]
    follow(page, "Clusters")
    follow(page, "1 waiting for you")
    expect(page.locator("#clusters")).to_contain_text("hop 1 of 2 is done")
    follow(page, "mail")
    page.locator("#stages a").first.click()
    expect(page.locator("#old tbody tr")).to_have_count(5)
    press(page, "Rebuild and continue")
    see(page, "mail is healthy. Elasticsearch 9.5.3 is available")  # the cluster page also updates live
    assert versions(site, "mail") == ["9.2.8"] * 3


def test_a_group_goes_one_after_the_other_through_a_killed_server(site: Site, context: BrowserContext) -> None:
    for name in ("east", "north", "west"):
        site.create(name)
    page = site.sign_in(context)
    follow(page, "Group by version")
    press(page, "Select none")
    expect(page.get_by_role("checkbox", checked=True)).to_have_count(0)
    press(page, "Select all")
    page.get_by_role("checkbox", name="north").uncheck()
    press(page, "Check these clusters")
    see(page, "2 of 2 clusters can be upgraded to OpenSearch 3.8.0 now")
    page.get_by_label("Place of east").fill("3")
    page.get_by_label("wait for my approval").check()
    press(page, "Start in this order")
    see(page, "west is waiting for you during its upgrade to OpenSearch 3.8.0")
    site.kill()
    site.start()
    page.reload()
    expect(page.locator("tr", has_text="east")).to_contain_text("Starts after west")
    assert site.ask("GET", "clusters/east/tasks")["total"] == 0
    follow(page, "Task")
    approve_without_snapshot(page)
    follow(page, "Clusters")
    expect(page.locator("tr", has_text="east")).to_contain_text("approval")
    assert (versions(site, "west"), versions(site, "north")) == (["3.8.0"] * 3, ["2.19.4"] * 3)
    follow(page, "Activity")
    expect(page.locator("tr", has_text="Start an upgrade path")).to_contain_text(["east", "west"])


def test_other_work_by_clicks(site: Site, context: BrowserContext) -> None:
    """Covers starting a dead node, a snapshot, a restart, a replacement and a zone migration."""
    site.add("books", "opensearch:2.19.4", 6, {"speed": 200})
    site.ask("POST", "faults", {"cluster": "books", "kind": "dies", "node": node("books", 2)})
    page = site.sign_in(context, "/clusters/books")
    press(page, "Start books-ess-esn-2-1")
    see(page, "books is healthy")
    follow(page, "Take a snapshot")
    page.get_by_label("Name").fill("No Name")
    press(page, "Take a snapshot")
    page.locator("[aria-invalid]").fill("nightly")
    press(page, "Take a snapshot")
    expect(page.locator("tr", has_text="nightly")).to_contain_text("complete")
    page.get_by_label("New names").fill("old-*")
    press(page, "Restore")
    expect(page.locator("#restores")).to_contain_text("Restored 5 indices")
    for link, result in (
        ("Restart nodes", "restarted 6 nodes"),
        ("Replace a node", "replaced 1 node"),
        ("Move nodes to another zone", "moved 2 nodes"),
    ):
        follow(page, "books")
        follow(page, link)
        if "zone" in link:
            page.get_by_label("Target zone").fill("a")
            press(page, "Show the plan")
            expect(page.locator("#error-target")).to_contain_text("same zone")
            page.get_by_label("Target zone").fill("d")
        press(page, "Show the plan")
        press(page, "Start")
        see(page, result)
        page.go_back()
        expect(page.locator("#how")).to_be_visible()  # instead of the browser's form resubmission error
    assert {one["zone"] for one in site.ask("GET", "clusters/books")["nodes"]} == {"b", "c", "d"}
    follow(page, "Activity")
    snapshots = ("Take a snapshot", "Restore a snapshot")
    for action in ("Start nodes", *snapshots, "Restart nodes", "Replace a node", "Move nodes to another zone"):
        expect(page.locator("main")).to_contain_text(f"{action}: books")
    page.get_by_label("Only rejected").check()
    press(page, "Show")
    expect(page.locator("tbody tr")).to_have_text(
        [re.compile(r"Take a snapshot:\s+books.*Refused: invalid value", re.DOTALL)]
    )


def test_a_finding_leads_to_its_repair(site: Site, context: BrowserContext) -> None:
    """After an upgrade to Elasticsearch 8, indices created by version 7 are too old for version 9."""
    site.add("mail", "elasticsearch:7.17.28", 3, {"speed": 1000})
    task = site.ask("POST", "clusters/mail/upgrade", {"image": "elasticsearch:8.19.14"})["task_id"]
    until(lambda: site.ask("GET", f"tasks/{task}")["status"] == "SUCCESS")
    page = site.sign_in(context, "/clusters/mail/upgrade")
    see(page, "mail cannot be upgraded to Elasticsearch 9.5.3 yet")
    press(page, "Rebuild old indices")
    see(page, "5 indices of mail are too old")
    press(page, "Rebuild")
    see(page, "mail can be upgraded to Elasticsearch 9.5.3 now")


def test_an_upgrade_without_scripts(site: Site, browser: Browser) -> None:
    """Without JavaScript, the task page auto-refreshes, so the menu and node details are separate static pages."""
    site.create("books")
    with browser.new_context(java_script_enabled=False) as context:
        page = site.sign_in(context, "/clusters/books/upgrade?image=opensearch:3.4.0&canary=yes")
        press(page, "Start the upgrade")
        # Do not reload here: that could race with the form's redirect or the page's own refresh.
        expect(page.locator("h1")).to_contain_text("is waiting for approval")
        page.locator("#node-1 .cover").click()
        expect(page.locator("tr", has_text="Node start")).to_contain_text("The engine is running as process")
        assert "refresh" not in page.content()
        page.go_back()
        press(page, "More")
        page.get_by_label("To confirm").fill("books")
        press(page, "Abort the upgrade")
        assert task_of(site, page)["aborting"]


def show(page: Page, *, visible: bool) -> None:
    """Simulate moving a tab to the foreground or background."""
    page.evaluate(
        "hidden => { Object.defineProperty(document, 'hidden', { configurable: true, value: hidden });"
        "document.dispatchEvent(new Event('visibilitychange')); }",
        not visible,
    )


def test_ten_tabs_and_a_restarted_server(site: Site, context: BrowserContext) -> None:
    """Background tabs disconnect, because browsers allow only six connections. A tab catches up once it is visible."""
    path = Gallery(site).approval()
    tabs = [site.sign_in(context, "/clusters/logs-eu")]
    for _ in range(9):
        show(tabs[-1], visible=False)
        tabs.append(context.new_page())
        tabs[-1].goto(site.url + path)
    show(tabs[-1], visible=False)
    show(tabs[0], visible=True)
    site.kill()
    expect(tabs[0].locator("#connection")).to_contain_text("No connection")
    site.start()
    expect(tabs[0].locator("#connection")).to_be_hidden()
    press(tabs[0], "Open the upgrade")
    approve_without_snapshot(tabs[0])
    for tab in tabs:
        show(tab, visible=True)
        see(tab, "logs-eu was upgraded to OpenSearch 3.4.0")
        show(tab, visible=False)


def test_a_shared_link_leads_guests_to_this_upgrade(site: Site, browser: Browser, context: BrowserContext) -> None:
    path = Gallery(site).approval()
    page = site.sign_in(context, path)
    press(page, "Share")
    expect(page.get_by_role("alert").filter(has_text="only work on this machine")).to_be_visible()
    link, wall = page.locator("main code").all_inner_texts()
    page.goto(link)
    see(page, "You are signed in as")
    press(page, "Stay")
    expect(page.get_by_role("link", name="Approve")).to_be_visible()

    with browser.new_context(timezone_id="Asia/Kolkata", viewport={"width": 1920, "height": 1080}) as others:
        guest = others.new_page()
        guest.goto(link)
        see(guest, "logs-eu is waiting for approval")
        assert guest.locator("main form").count() == 0
        utc, local = page.locator("#past time").first.inner_text(), guest.locator("#past time").first.inner_text()
        assert (int(local[3:]) - int(utc[3:])) % 60 == 30 or page.evaluate("new Date().getTimezoneOffset()") % 60
        answer = guest.request.post(
            f"{guest.url}/do/approve", form={"csrf": guest.evaluate("document.body.dataset.csrf")}
        )
        assert (answer.status, task_of(site, guest)["approved"]) == (403, False)
        guest.goto(wall)
        expect(guest.locator(".count")).to_have_text("0of 6 nodes")
        assert guest.evaluate("document.documentElement.scrollHeight") == 1080
        assert [one["expires"] > 0 for one in others.cookies()] == [True], "it outlives the browser"
        press(page, "Share")
        page.locator("#links tr", has_text="For colleagues").filter(has_text="1 browser").get_by_role("button").click()
        see(page, "Shared links")
        expect(page.locator("#links tr")).to_have_count(3)
        press(page, "Revoke all shared links")
        see(guest, "Sign in")


def test_only_our_own_form_signs_in(site: Site, context: BrowserContext, tmp_path: Path) -> None:
    page = site.sign_in(context)
    token = str(site.run("key", "create", "--name", "wall", "--viewer")["token"])
    form = f'<form method="post" action="{site.url}/sign-in"><button name="token" value="{token}">Go</button></form>'
    (tmp_path / "other.html").write_text(form)
    page.goto((tmp_path / "other.html").as_uri())
    page.get_by_role("button").click()
    expect(page.locator("#error")).to_contain_text("from a different site")
    page.get_by_label("paste your project's token").fill(token)
    press(page, "Sign in")
    see(page, ", owner")
    press(page, "Switch user")
    expect(page.locator(".account p").first).to_contain_text("), viewer")
    page.goto(site.sign_in(context).url)
    page.set_viewport_size({"width": 320, "height": 600})
    page.locator(".account summary span").evaluate("name => name.textContent = 'a long name (key A8DBF45C)'")
    assert page.evaluate("document.documentElement.scrollWidth") <= 320


def test_on_a_phone_the_start_button_follows_the_options(site: Site, context: BrowserContext) -> None:
    page = site.sign_in(context, Gallery(site, 20).ready())
    page.set_viewport_size({"width": 375, "height": 700})
    press(page, "Review the options")
    start = page.get_by_role("button", name="Start the upgrade")
    expect(start).to_have_count(1)
    assert start.bounding_box()["y"] > page.locator("[name=snapshot]:visible").bounding_box()["y"]
