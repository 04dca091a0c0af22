"""Tests that a remedy suggests only versions that the hosts offer."""

from dataclasses import replace

from shardlift.planning.rules.hosts import hosts_ready
from shardlift.planning.rules.stack import latest_patch_first
from tests.support.clusters.observations import HOST, NAMES, make_rule_input
from tests.support.planning.rule_cases import make_elasticsearch_9_input


def offer(*versions: tuple[str, ...]) -> dict:
    return {name: replace(HOST, offered=offered) for name, offered in zip(NAMES, versions, strict=True)}


def test_missing_package_suggests_the_closest_version_that_all_hosts_have() -> None:
    shared = ("2.19.4", "3.1.0", "3.2.0")
    hosts = offer(shared, (*shared, "3.3.0"), shared)
    remedies = {finding.remedy for finding in hosts_ready(make_rule_input(hosts=hosts)) if "provide" in finding.reason}
    assert [remedy.partition(",")[0] for remedy in remedies] == ["use --to 3.2.0"]


def test_latest_patch_is_one_that_the_hosts_have() -> None:
    def advise(*versions: str) -> str:
        hosts = offer(*[("8.19.0", *versions)] * len(NAMES))
        (finding,) = latest_patch_first(make_elasticsearch_9_input(has_operator_installation=True, hosts=hosts))
        return finding.remedy

    assert advise("8.19.2").startswith("add --via 8.19.2,")
    assert advise().startswith("provide 8.19.")
