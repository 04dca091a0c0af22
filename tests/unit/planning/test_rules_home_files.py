"""Tests for the warnings about the operator's files in the engine's home directory."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.hosts.agent.compatibility import OutdatedAgentError
from shardlift.messages.remedy import get_commands
from shardlift.model import Finding, Severity
from shardlift.model.home_files import TRUST_STORE, HomeChanges, HomeFile, TrustStoreState
from shardlift.planning.rules.registry import check_hosts
from tests.support.clusters.observations import CLUSTER, HOST, NAMES, make_rule_input
from tests.support.fake_hosts.fake_agent import make_remote_hosts

STORE = HomeChanges((HomeFile(TRUST_STORE, "changed"),), trust_store=TrustStoreState.CHANGED, has_original=True)
CASES = {
    "carried": STORE,
    "no original": replace(STORE, has_original=False),
    "linked jdk": HomeChanges((HomeFile("jdk", "linked"),), trust_store=TrustStoreState.OTHER_JDK),
    "keytool failed": replace(STORE, trust_store=TrustStoreState.UNKNOWN),
    "history": HomeChanges((HomeFile("lib/a.jar", "deleted"), HomeFile("plugins/ik/a.dic", "plugin", copied=False))),
    "older agent": HomeChanges(is_partial=True),
    "over the limit": HomeChanges((HomeFile("lib/a.jar", "added"), HomeFile("lib/b.jar", "changed", copied=False)), 3),
}


def find_warnings(changes: HomeChanges | None) -> list[Finding]:
    findings = check_hosts(make_rule_input(hosts=dict.fromkeys(NAMES, replace(HOST, home_changes=changes))))
    return [finding for finding in findings if finding.rule == "engine_files_unchanged"]


def test_unchanged_home_gets_no_warning() -> None:
    assert not find_warnings(HomeChanges(trust_store=TrustStoreState.UNCHANGED))


@pytest.mark.parametrize("case", CASES)
def test_identical_hosts_share_warnings(case: str, wording) -> None:
    findings = find_warnings(CASES[case])
    assert {finding.severity for finding in findings} == {Severity.WARN}
    assert "\n\n".join("\n".join((one.reason, one.evidence, *one.details, one.remedy)) for one in findings) == wording


async def test_outdated_agents_are_reported_once_as_unchecked(tmp_path: Path) -> None:
    errors = [OutdatedAgentError(name, "find files") for name in NAMES]
    _, hosts = make_remote_hosts(tmp_path, inspect_host=[HOST], find_home_changes=errors)
    reports = await hosts.inspect_hosts([replace(node, image_id="opensearch:2.19.4") for node in CLUSTER.nodes])
    (changes,) = {report.home_changes for report in reports.values()}
    (finding,) = find_warnings(changes)
    assert (finding.severity, get_commands(finding.remedy)[0]) == (Severity.WARN, "shardlift host sudoers")
