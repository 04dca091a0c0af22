"""The deprecation log and the other warnings of default clusters, on real nodes over SSH."""

import json

from tests.support.cli_process import run_cli_command
from tests.support.engine.deprecated_requests import PRIVATE_TERM, RULE, SEARCH, list_reported_fields
from tests.support.real_hosts.default_elasticsearch import TARGET, create_default_cluster
from tests.support.real_hosts.default_operator import adopt_with_printed_account, fetch_findings
from tests.support.real_hosts.small_cluster import open_small_cluster
from tests.support.real_hosts.upgrades import adopt_over_ssh, export_credentials


def test_range_with_from_and_to_is_reported_before_elasticsearch_9(rack, tmp_path, fast_home, monkeypatch):
    books = create_default_cluster(rack, tmp_path, 1)
    request = "books", "--to", TARGET, "--downtime"
    with adopt_with_printed_account(books, fast_home, monkeypatch) as operator:
        books.request("PUT", "/shop", {"settings": {"number_of_replicas": 0}}).raise_for_status()
        assert set(fetch_findings(fast_home, "check", *request)) == {
            "bootstrap_over",
            "defaults_unchanged",
            "deprecations_resolved",  # the test archive lacks the deprecation API
            "latest_patch_first",
            "snapshot_possible",  # it has no repository
        }

        books.request("POST", "/shop/_search", SEARCH).raise_for_status()
        findings = fetch_findings(fast_home, "check", *request)
        assert list_reported_fields(findings[RULE]["details"]) == ["from", "include", "to"]
        assert PRIVATE_TERM not in json.dumps(findings)

        printed = operator.run("upgrade", *request, "--watch")
        assert "- Deprecated field [from] used" in printed
        response = books.request("POST", "/shop/_search", SEARCH)
        assert (response.status_code, "[from]" in response.text) == (400, True)


def test_disabled_or_unreadable_log_is_reported_and_remedy_enables_it(rack, fast_home, monkeypatch):
    books = open_small_cluster(rack, "opensearch", 1)
    export_credentials(books, monkeypatch)
    adopt_over_ssh(books, fast_home)
    check = "check", "books", "--to", "3.4.0", "--downtime"
    assert set(fetch_findings(fast_home, *check)) == {
        "bootstrap_over",
        "defaults_unchanged",
        "logins_tested",
        "snapshot_possible",
    }

    rack.run("h1", "sudo sed -i '/^logger.deprecation.level/s/=.*/= warn/' /etc/opensearch/log4j2.properties")
    rack.run("h1", "sudo systemctl restart opensearch")
    books.wait_until_ready()
    books.request("POST", "/_search", SEARCH).raise_for_status()
    assert "[include]" not in rack.run("h1", "sudo sh -c 'cat /var/log/opensearch/*_deprecation.json'")
    (printed,) = fetch_findings(fast_home, *check)[RULE]["commands"]
    method, path, body = printed.split(" ", 2)
    books.request(method, f"/{path}", json.loads(body)).raise_for_status()
    books.request("POST", "/_search", SEARCH).raise_for_status()
    assert list_reported_fields(fetch_findings(fast_home, *check)[RULE]["details"]) == ["include"]

    rack.run("h1", "sudo sh -c 'chmod 0 /var/log/opensearch/*_deprecation.json'")  # root could still read it
    assert "cannot read /var/log/opensearch/" in fetch_findings(fast_home, *check)[RULE]["evidence"]

    rack.run("h1", "sudo sh -c 'chmod 640 /var/log/opensearch/*_deprecation.json'")
    run_cli_command(fast_home, "upgrade", *check[1:], "--no-rehearse", "--watch")  # the target accepts the setting
    assert (
        books.request("GET", "/_cluster/settings?flat_settings").json()["persistent"] == json.loads(body)["persistent"]
    )
