"""Tests for the warnings about the operator's files in the engine's home directory."""

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.model import Finding, Severity
from shardlift.model.finding import Timing
from shardlift.model.home_files import TRUST_STORE, HomeChanges, HomeFile, TrustStoreState
from shardlift.planning.rules.home_files import engine_files_unchanged
from shardlift.planning.rules.registry import check_hosts
from tests.support.clusters.observations import CLUSTER, HOST, NAMES, make_rule_input
from tests.support.fake_hosts.fake_agent import make_remote_hosts
from tests.support.fake_hosts.scripted_host import ScriptedAgentHost

STORE = HomeChanges((HomeFile(TRUST_STORE, "changed"),), trust_store=TrustStoreState.CHANGED, has_original=True)
CASES = {
    "carried": STORE,
    "no original": replace(STORE, has_original=False),
    "linked jdk": HomeChanges((HomeFile("jdk", "linked"),), trust_store=TrustStoreState.OTHER_JDK),
    "keytool failed": replace(STORE, trust_store=TrustStoreState.UNKNOWN),
    "history": HomeChanges((HomeFile("lib/a.jar", "deleted"), HomeFile("plugins/ik/a.dic", "plugin", copied=False))),
    "replaced JAR": HomeChanges((HomeFile("lib/log4j-2.1.jar", "deleted"), HomeFile("lib/log4j-2.17.jar", "added"))),
    "over the limit": HomeChanges((HomeFile("lib/a.jar", "added"), HomeFile("lib/b.jar", "changed", copied=False)), 3),
}


def find_warnings(changes: HomeChanges | None) -> list[Finding]:
    findings = check_hosts(make_rule_input(hosts=dict.fromkeys(NAMES, replace(HOST, home_changes=changes))))
    return [finding for finding in findings if finding.rule == "engine_files_unchanged"]


def test_unchanged_home_gets_no_warning() -> None:
    assert not find_warnings(HomeChanges(trust_store=TrustStoreState.UNCHANGED))


@pytest.mark.parametrize("case", CASES)
def test_identical_hosts_share_findings(case: str, wording) -> None:
    findings = find_warnings(CASES[case])
    assert (Severity.BLOCK in {finding.severity for finding in findings}) is (case in {"history", "replaced JAR"})
    assert "\n\n".join("\n".join((one.reason, one.evidence, *one.details, one.remedy)) for one in findings) == wording


def test_installed_target_package_leaves_only_files_in_added_plugins_to_report() -> None:
    rule_input = make_rule_input()
    installed = replace(HOST.installed, version=str(rule_input.image.version))
    hosts = dict.fromkeys(NAMES, replace(HOST, installed=installed, home_changes=CASES["history"]))
    (finding,) = engine_files_unchanged(replace(rule_input, hosts=hosts))
    assert [detail.partition(":")[0] for detail in finding.details] == ["plugins/ik/a.dic"]


@pytest.mark.parametrize(("has_original", "count"), [(True, 0), (False, 1)])
def test_edited_logging_file_is_reported_if_it_cannot_be_merged(count: int, *, has_original: bool) -> None:
    edited, offered = (f"{HOST.config}/log4j2.properties",), (HOST.installed.version,) * has_original
    hosts = dict.fromkeys(NAMES, replace(HOST, edited=edited, offered=offered, home_changes=HomeChanges()))
    reasons = [finding.reason for finding in engine_files_unchanged(make_rule_input(hosts=hosts))]
    assert ["log4j2.properties" in reason for reason in reasons] == [True] * count


async def test_same_failure_on_all_hosts_is_reported_once_as_unchecked(tmp_path: Path) -> None:
    error = DriverError("dpkg failed", host="h1", remedy="repair the package database")
    agent, hosts = make_remote_hosts(tmp_path, inspect_host=[HOST], find_home_changes=[error])
    agent.host = ScriptedAgentHost()
    reports = await hosts.inspect_hosts([replace(node, image_id="opensearch:2.19.4") for node in CLUSTER.nodes])
    (changes,) = {report.home_changes for report in reports.values()}
    (finding,) = find_warnings(changes)
    assert finding.severity is Severity.WARN
    assert finding.evidence == "dpkg failed"


@pytest.mark.parametrize("copied", [True, False])
def test_file_that_stays_in_place_leaves_nothing_to_do(*, copied: bool) -> None:
    (finding,) = find_warnings(HomeChanges((HomeFile("synonyms.txt", "added", copied=copied),)))
    assert (finding.timing, finding.afterward) == (Timing.INFORMATION, "")


def test_file_that_stays_in_place_does_not_change_the_advice_for_certificates() -> None:
    (finding,) = find_warnings(replace(STORE, files=(*STORE.files, HomeFile("synonyms.txt", "added"))))
    assert finding.afterward == find_warnings(STORE)[0].afterward
