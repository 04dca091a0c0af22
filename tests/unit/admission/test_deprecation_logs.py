"""Which deprecation logs a check reads, and what it reports about them."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from shardlift.admission.checks.deprecation_logs import add_deprecation_logs
from shardlift.admission.checks.path_check import check_hops
from shardlift.admission.checks.reports import CheckReport
from shardlift.errors import DriverError
from shardlift.messages.remedy import advise
from shardlift.model import ClusterSettings, EngineKind, Finding, ObservedHost, Readiness, Severity, TaskKind, Version
from shardlift.model.deprecation_log import DeprecatedUse, DeprecationLog
from shardlift.planning.reindex.forecast import RebuildInput
from shardlift.planning.rules.deprecation_log import apply_log_level
from shardlift.planning.rules.registry import check_plan, list_passed_rules
from tests.support.clusters.observations import NAMES, NEW, make_observed_node, make_rule_input
from tests.support.engine.deprecated_requests import RULE

_USE = DeprecatedUse("Deprecated field [include] used", datetime(2026, 12, 1, 3, tzinfo=UTC), clients=("billing",))
_PATCH = replace(NEW, id="patch", version=Version(2, 19, 6))
_SETTING = "logger.org.opensearch.deprecation"


class LoggingHosts:
    def __init__(self, read_log):
        self._read_log = read_log

    async def read_deprecation_log(self, node, _now):
        return self._read_log(node)

    async def list_image_plugins(self, _image):
        return None

    async def find_java_problem(self, _image):
        return None

    async def is_image_ready(self, _image):
        return True


async def check(read_log, **fields):
    """Return the rule's findings, and whether it counts as passed."""
    rule_input = make_rule_input(**fields)
    rule_input = await add_deprecation_logs(LoggingHosts(read_log), rule_input, rule_input.image)
    findings = check_plan(rule_input)
    return [finding for finding in findings if finding.rule == RULE], RULE in list_passed_rules(rule_input, findings)


async def test_message_of_several_nodes_gets_one_line(wording):
    later = replace(_USE, logged_at=datetime(2026, 12, 2, tzinfo=UTC), clients=("shop",))
    (finding,), _ = await check(lambda node: DeprecationLog((later if node.name == NAMES[1] else _USE,)))
    assert (finding.severity, len(finding.details)) == (Severity.WARN, 1)
    assert f"{finding}\n{finding.details[0]}" == wording
    assert Finding.from_dict(finding.as_dict()) == finding


async def test_rule_passes_only_if_every_log_was_read():
    assert await check(lambda _: DeprecationLog()) == ([], True)
    assert await check(lambda _: None) == ([], False)
    (finding,), _ = await check(lambda _: DeprecationLog(), nodes=tuple(map(make_observed_node, NAMES[:2])))
    assert finding.evidence.startswith(NAMES[2])


async def test_same_failure_on_all_hosts_is_reported_once(wording):
    def refuse(node):
        raise DriverError("sudo refuses a command", host=node.address, remedy=advise("see `shardlift host sudoers`"))

    (finding,), passed = await check(refuse)
    assert (finding.severity, passed, len(finding.commands)) == (Severity.WARN, False, 1)
    assert str(finding) == wording


@pytest.mark.parametrize(
    "fields", [{"image": _PATCH}, {"kind": TaskKind.REBOOTING}, {"has_operator_installation": True}]
)
async def test_log_is_read_only_before_major_upgrade_with_host_access(fields):
    assert await check(lambda _: pytest.fail("the log was read"), **fields) == ([], False)


async def test_upgrade_path_reports_log_at_its_major_hop():
    rule_input = make_rule_input(image=_PATCH)
    first = CheckReport.from_findings(rule_input, (), None, None)
    hosts = LoggingHosts(lambda _: DeprecationLog((_USE,)))
    hops = await check_hops(first, rule_input, [_PATCH, NEW], hosts, RebuildInput())
    assert [sum(finding.rule == RULE for finding in hop.check.findings) for hop in hops] == [0, 1]


@pytest.mark.parametrize(
    ("level", "in_file", "in_cluster", "is_on"),
    [
        ("deprecation", {}, {}, True),
        ("warn", {}, {}, False),
        ("deprecation", {_SETTING: "error"}, {}, False),
        ("deprecation", {}, {"logger._root": "WARN"}, False),
        ("off", {_SETTING: "off"}, {_SETTING: "INFO"}, True),
    ],
)
async def test_level_in_any_place_can_disable_log(level, in_file, in_cluster, is_on):
    readiness = Readiness(hosts=(ObservedHost(NAMES[0], in_file, java=21, has_custom_java=False),))
    findings, passed = await check(
        lambda _: DeprecationLog(level=level), readiness=readiness, settings=ClusterSettings(in_cluster)
    )
    assert (len(findings), passed) == (0 if is_on else 1, is_on)


@pytest.mark.parametrize(
    ("version", "level", "is_on"),
    [("6.8.23", "warn", True), ("7.10.2", "warn", False), ("8.19.0", "warn", True), ("8.19.0", "critical", False)],
)
def test_required_level_depends_on_elasticsearch_version(version, level, is_on):
    node = make_observed_node(NAMES[0], version, engine=EngineKind.ELASTICSEARCH)
    assert bool(apply_log_level(make_rule_input(), node, DeprecationLog(level=level)).problem) != is_on
