"""Tests that the web UI prevents mistakes that would lose a cluster, a node's data or a maintenance window."""

from playwright.sync_api import BrowserContext, Page, expect

from tests.support.browser.gallery import format_node_name, make_closed_window
from tests.support.browser.site import WebUiServer, click_button, expect_headline, locate_fact
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster


def submit_cluster_check(site: WebUiServer, page: Page, cluster: RestCluster, url: str) -> None:
    cluster.http_address = url.removeprefix("http://")
    page.goto(f"{site.url}/add")
    page.get_by_label("Node URL").fill(url)
    click_button(page, "Check this cluster")
    expect_headline(page, "books cannot be upgraded to")  # without a repository


def test_duplicate_cluster_name_and_missing_repository_are_reported(site: WebUiServer, context: BrowserContext) -> None:
    nodes = [RestNode(f"data-{at}") for at in range(3)]
    test, prod = (RestCluster(list(nodes), uuid=uuid, repositories=()) for uuid in ("test", "prod"))
    with serve_cluster(test) as test_url, serve_cluster(prod) as prod_url:
        page = site.sign_in(context)
        name = page.get_by_label("Name in Shardlift")
        submit_cluster_check(site, page, test, test_url)
        click_button(page, "Add this cluster")
        click_button(page, "Show the plan")
        page.locator("[name=window]").evaluate("(field, hours) => field.value = hours", make_closed_window())
        click_button(page, "Update the plan")
        expect_headline(page, "Fix 1 issue first")
        expect(page.locator("#state")).to_contain_text("no snapshot repository is registered")
        known = site.call_api("GET", "clusters/books")["cluster_id"]

        submit_cluster_check(site, page, test, test_url)
        expect(name).to_have_value("books")
        submit_cluster_check(site, page, prod, prod_url)
        expect(name).to_have_value("books-2")
        name.fill("books")
        click_button(page, "Add this cluster")
        expect(page.locator("#error-name")).to_contain_text("Choose a different name, such as books-2")
        assert site.call_api("GET", "clusters/books")["cluster_id"] == known
        page.get_by_label("Replace the registered books").check()
        click_button(page, "Add this cluster")
        expect_headline(page, "books is healthy")
        assert site.call_api("GET", "clusters/books")["cluster_id"] != known


def test_plan_shows_rollback_method_and_warns_if_node_marked_dead_is_running(
    site: WebUiServer, context: BrowserContext
) -> None:
    site.add_default_cluster("books", speed=200)
    page = site.sign_in(context, "/clusters/books/upgrade")
    expect(locate_fact(page, "Rollback").first).to_contain_text("A new snapshot")
    page.goto(f"{site.url}/clusters/books/nodes/replace")
    page.locator("[name=node]").select_option(format_node_name("books", 1))
    page.get_by_label("The node is dead").check()
    click_button(page, "Show the plan")
    expect_headline(page, "but the node is still running")
    expect(page.locator("#facts")).to_contain_text(
        "books-ess-esn-1-1 rejoins empty; 10 copies are rebuilt from other nodes"
    )
    assert "keeps its data" not in page.content()
    click_button(page, "Start")
    expect(page.locator("main")).to_contain_text("Rebuilt from the other copies")
