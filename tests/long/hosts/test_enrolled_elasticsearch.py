"""Three enrolled Elasticsearch nodes go from 8.19 to 9 with the printed account and the printed remedies."""

import asyncio

import pytest

from tests.support.engine.server import generate_traffic
from tests.support.real_hosts.default_elasticsearch import TARGET, VERSION, open_enrolled_cluster
from tests.support.real_hosts.default_operator import (
    NativeLogins,
    adopt_with_printed_account,
    fetch_findings,
    follow_settings_remedy,
)
from tests.support.real_hosts.full_cluster import repeat_in_background
from tests.support.real_hosts.rack import get_host_address
from tests.support.real_hosts.upgrades import fetch_node_versions, fetch_start_times, wait_for_host_cleanup

_CHECK = ("check", "books", "--to", TARGET, "--no-snapshot")
_DISCOVERY_RULES = ("node_finds_cluster", "bootstrap_over")


def follow_discovery_remedies(operator):
    books, started = operator.books, fetch_start_times(operator.books)
    findings = fetch_findings(operator.home, *_CHECK, code=3)
    blocking = [(rule, finding["subject"]) for rule, finding in findings.items() if finding["severity"] == "block"]
    assert blocking == [("node_finds_cluster", "h1")]
    assert "[node_finds_cluster]" in operator.run("restart", "books", "--watch", code=3)
    for rule in _DISCOVERY_RULES:
        follow_settings_remedy(books.rack, findings[rule])
    assert not fetch_findings(operator.home, *_CHECK).keys() & _DISCOVERY_RULES
    assert fetch_start_times(books) == started


def decide_on_canary(operator, logins, decision):
    """Return the hosts that the upgrade changed. The others keep their rehearsal's result for a day."""
    books = operator.books
    canary = operator.upgrade_canary(TARGET, "--no-snapshot")
    assert sorted(fetch_node_versions(books)) == [VERSION, VERSION, TARGET]
    assert logins.list_working_hosts() == list(books.hosts)
    assert f"upgrade Kibana to {TARGET}" in operator.run("status", "books")
    printed = operator.run("task", decision, "books", "--watch")
    assert (f"Kibana runs version {TARGET}" in printed) is (decision == "approve")
    task = operator.wait_for(lambda current: current["status"] != "RUNNING")
    assert (task["status"], task["execute_times"]) == ("SUCCESS", 1)
    return [canary] if decision == "reject" else books.hosts


@pytest.mark.parametrize(("decision", "version"), [("approve", TARGET), ("reject", VERSION)])
async def test_canary_is_approved_or_rejected_without_retry(rack, fast_home, monkeypatch, decision, version):
    books = open_enrolled_cluster(rack)
    books.request("PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_shards": 3}}).raise_for_status()
    books.request("PUT", "/.kibana_1?wait_for_active_shards=all").raise_for_status()
    logins = NativeLogins(books)

    def check_logins():
        assert len(logins.list_working_hosts()) >= len(books.hosts) - 1

    with adopt_with_printed_account(books, fast_home, monkeypatch) as operator:
        follow_discovery_remedies(operator)
        async with generate_traffic([f"https://{get_host_address(host)}:9200" for host in books.hosts], books.ca):
            with repeat_in_background(check_logins, 1) as rounds:
                changed = await asyncio.to_thread(decide_on_canary, operator, logins, decision)
        await wait_for_host_cleanup(rack, changed, recovered=decision == "reject")
    print(f"{len(rounds)} rounds of logins")
    assert rounds
    assert fetch_node_versions(books) == [version] * len(books.hosts)
    assert logins.list_working_hosts() == list(books.hosts)
    assert not any(books.request("GET", "/_cluster/settings").json().values())
