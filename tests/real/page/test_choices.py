"""Browser tests that the web UI submits exactly what the user saw and chose."""

import re

from playwright.sync_api import BrowserContext, Page, expect

from tests.support.browser.site import WebUiServer, click_button, expect_headline

PLAN = "/clusters/books/upgrade?image=opensearch:3.4.0&canary=yes"


def open_restore_form(site: WebUiServer, context: BrowserContext) -> Page:
    site.add_default_cluster("books", speed=2000)
    for name in ("first", "second"):
        site.run_command("snapshot", "create", "books", "--name", name)
    return site.sign_in(context, "/clusters/books/snapshots")


def test_chosen_snapshot_survives_changes_to_the_list(site: WebUiServer, context: BrowserContext) -> None:
    page = open_restore_form(site, context)
    choice = page.locator("select[name=snapshot]")
    site.run_command("snapshot", "create", "books", "--name", "third")
    expect(choice.locator("option")).to_have_count(3)
    expect(choice, "the preselected snapshot stays").to_have_value("second")

    choice.select_option("first")
    site.run_command("snapshot", "create", "books", "--name", "fourth")
    expect(choice.locator("option")).to_have_count(4)
    page.get_by_label("New names").fill("restored-*")
    click_button(page, "Restore")
    expect(page.locator("#restores")).to_contain_text("first")


def test_deleted_snapshot_is_not_replaced_by_its_neighbor(site: WebUiServer, context: BrowserContext) -> None:
    page = open_restore_form(site, context)
    site.run_command("snapshot", "delete", "books", "second")
    expect(page.locator("#snapshots")).not_to_contain_text("second")
    choice = page.locator("select[name=snapshot]")
    expect(choice.locator("option:checked")).to_have_text("No longer available: second")
    page.get_by_label("New names").fill("restored-*")
    page.get_by_role("button", name="Restore", exact=True).click()
    expect(choice, "the browser refuses the form").to_be_focused()

    choice.select_option("first")
    click_button(page, "Restore")
    expect(page.locator("#restores")).to_contain_text("first")


def waive_safeguards(page: Page) -> None:
    expect_headline(page, "can be upgraded")
    page.get_by_label("wait for my approval").uncheck()
    page.get_by_label("without taking a snapshot").check()


def test_changed_options_need_a_new_plan(site: WebUiServer, context: BrowserContext) -> None:
    site.add_default_cluster("books")
    page = site.sign_in(context, PLAN)
    waive_safeguards(page)
    expect(page.get_by_role("button", name="Start the upgrade")).to_have_count(0)
    with page.expect_download() as download:
        page.get_by_role("link", name="Download the report").click()
    assert re.findall(r"(Snapshot first|Canary)</dt><dd>(\w+)", download.value.path().read_text()) == [
        ("Snapshot first", "No"),
        ("Canary", "None"),
    ]

    click_button(page, "Plan with the changed options")
    expect(page.locator("#state")).not_to_contain_text("new snapshot")
    click_button(page, "Start the upgrade")
    page.wait_for_url("**/tasks/*")
    assert site.run_command("task", "show", "books")["policy"]["canary"] is False


def test_restored_options_make_the_plan_valid_again(site: WebUiServer, context: BrowserContext) -> None:
    site.add_default_cluster("books")
    page = site.sign_in(context, PLAN)
    waive_safeguards(page)
    page.get_by_label("wait for my approval").check()
    page.get_by_label("without taking a snapshot").uncheck()
    expect(page.get_by_role("button", name="Start the upgrade")).to_be_visible()


def test_server_refuses_options_that_were_not_planned(site: WebUiServer, context: BrowserContext) -> None:
    site.add_default_cluster("books")
    page = site.sign_in(context, PLAN)
    waive_safeguards(page)
    page.locator("#how").evaluate("form => form.requestSubmit()")  # as a browser without scripts would
    expect(page.locator("main .error")).to_contain_text("no longer match the plan")
    assert site.call_api("GET", "clusters/books/tasks")["total"] == 0


def test_index_is_replaced_and_its_snapshot_deleted_on_a_phone(site: WebUiServer, context: BrowserContext) -> None:
    page = open_restore_form(site, context)
    page.set_viewport_size({"width": 360, "height": 640})
    click_button(page, "Restore")
    expect(page.locator("#restore .error")).to_be_in_viewport()

    page.get_by_label("Replace existing indices").check()
    click_button(page, "Restore")
    expect(page.locator("#restore .error")).to_contain_text("will replace the documents")
    page.get_by_label("Name of the target cluster").fill("books")
    click_button(page, "Restore")
    expect(page.locator("#restore-notes")).to_contain_text("before-restore-")
    page.reload()
    expect(page.locator("#snapshots tbody tr"), "a reload takes no further safety snapshot").to_have_count(3)

    page.get_by_role("link", name="Delete first").click()
    click_button(page, "Delete the snapshot")
    expect(page.locator("#snapshots tbody tr")).to_have_count(2)


def test_refused_plans_name_no_bare_option(site: WebUiServer, context: BrowserContext) -> None:
    site.add_cluster("shop", "opensearch:2.19.4", 1, {"speed": 2000})
    page = site.sign_in(context, "/clusters/shop/upgrade?image=opensearch:3.4.0")
    expect_headline(page, "cannot be upgraded")
    expect(page.locator("#state")).not_to_contain_text("--")

    page.goto(f"{site.url}/clusters/shop/nodes/restart")
    page.locator("form[action$='/checks']").evaluate("form => form.requestSubmit()")
    expect_headline(page, "cannot restart")
    expect(page.locator("#state")).not_to_contain_text("--")


def test_failed_hop_is_labeled_as_failed(site: WebUiServer, context: BrowserContext) -> None:
    site.add_cluster("mail", "elasticsearch:7.17.28", 3, {"speed": 2000})
    site.call_api("POST", "faults", {"cluster": "mail", "kind": "step", "order": 10})
    site.call_api("POST", "clusters/mail/route", {"image": "elasticsearch:9.2.8"})
    expect(site.sign_in(context, "/clusters/mail").locator("#stages li.is-bad small")).to_have_text("failed")
