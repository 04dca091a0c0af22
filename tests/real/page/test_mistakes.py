"""Tests that the web UI prevents mistakes that would lose a cluster, a node's data or a maintenance window."""

from __future__ import annotations

from playwright.sync_api import BrowserContext, Page, expect

from tests.support.browser.gallery import closed_window, node
from tests.support.browser.site import Site, fact, press, see
from tests.support.clusters.rest_cluster import Member, RestCluster, serving


def check(site: Site, page: Page, cluster: RestCluster, url: str) -> None:
    cluster.http_address = url.removeprefix("http://")
    page.goto(f"{site.url}/add")
    page.get_by_label("Node URL").fill(url)
    press(page, "Check this cluster")
    see(page, "books can be upgraded to")


def test_a_second_cluster_of_the_same_name_and_a_snapshot_without_a_repository(
    site: Site, context: BrowserContext
) -> None:
    test, prod = (RestCluster([Member(f"data-{at}") for at in range(3)], uuid=uuid) for uuid in ("test", "prod"))
    with serving(test) as test_url, serving(prod) as prod_url:
        page = site.sign_in(context)
        name = page.get_by_label("Name in Shardlift")
        check(site, page, test, test_url)
        press(page, "Add this cluster")
        press(page, "Show the plan")
        page.get_by_label("Take a snapshot first").check()
        page.locator("[name=window]").evaluate("(field, hours) => field.value = hours", closed_window())
        press(page, "Start the upgrade")
        see(page, "Fix 1 issue first")
        expect(page.locator("#state")).to_contain_text("has no snapshot repository")
        known = site.ask("GET", "clusters/books")["cluster_id"]

        check(site, page, test, test_url)
        expect(name).to_have_value("books")
        check(site, page, prod, prod_url)
        expect(name).to_have_value("books-2")
        name.fill("books")
        press(page, "Add this cluster")
        expect(page.locator("#error-name")).to_contain_text("Choose a different name, such as books-2")
        assert site.ask("GET", "clusters/books")["cluster_id"] == known
        page.get_by_label("Replace the registered books").check()
        press(page, "Add this cluster")
        see(page, "books is healthy")
        assert site.ask("GET", "clusters/books")["cluster_id"] != known


def test_a_node_that_is_not_dead_and_a_planned_way_back(site: Site, context: BrowserContext) -> None:
    site.create("books", speed=200)
    page = site.sign_in(context, "/clusters/books/upgrade?snapshot=yes")
    expect(fact(page, "Rollback").first).to_contain_text("A new snapshot")
    page.goto(f"{site.url}/clusters/books/nodes/replace")
    page.locator("[name=node]").select_option(node("books", 1))
    page.get_by_label("The node is dead").check()
    press(page, "Show the plan")
    see(page, "but the node is still running")
    expect(page.locator("#facts")).to_contain_text(
        "books-ess-esn-1-1 rejoins empty; 10 copies are rebuilt from other nodes"
    )
    assert "keeps its data" not in page.content()
    press(page, "Start")
    expect(page.locator("main")).to_contain_text("Rebuilt from the other copies")
