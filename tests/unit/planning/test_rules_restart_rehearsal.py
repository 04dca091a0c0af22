"""Tests for the rehearsal of a restart, and for when its failure blocks."""

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.execution.preparation import fetch_host_reports
from shardlift.model import Rehearsal, Severity, Strategy, TaskKind
from shardlift.model.finding import Prediction
from shardlift.model.host_report import PasswordSource
from shardlift.model.requests import Intent
from shardlift.planning.rules.restart_rehearsal import node_restarts
from tests.support.clusters.observations import CLUSTER, HOST, NAMES, NEW, make_observed_node, make_rule_input
from tests.support.fake_hosts.fake_agent import make_remote_hosts

_FAILED = Rehearsal(starts=False, cause="unknown setting [path.dta]", has_metadata=True)
_EDITED = replace(HOST, rehearsal=_FAILED, files_changed_since_start=("/etc/opensearch/opensearch.yml",))
_UNEDITED = replace(_EDITED, files_changed_since_start=())
_BAD_INDEX = Rehearsal(starts=False, cause="Failed to parse mappings for index [[a/x1]]", has_metadata=True)
_OTHER_BAD_INDEX = replace(_BAD_INDEX, cause="Failed to parse mappings for index [[b/y2]]")
_BAD_METADATA = replace(_UNEDITED, rehearsal=replace(_BAD_INDEX, refuses_metadata=True))


@pytest.mark.parametrize(
    ("host", "options", "severities"),
    [
        (_EDITED, {}, [Severity.BLOCK]),
        (replace(_UNEDITED, password=PasswordSource(has_vendor_command=True)), {}, [Severity.BLOCK]),
        (_UNEDITED, {}, [Severity.WARN]),
        (replace(_EDITED, has_operator_script=True), {}, [Severity.WARN]),
        (_EDITED, {"reboots": True}, [Severity.BLOCK]),
        (replace(_EDITED, rehearsal=replace(_FAILED, tls_failed=True)), {}, [Severity.WARN]),
        (replace(_EDITED, rehearsal=Rehearsal(starts=None, cause="no memory")), {}, [Severity.WARN]),
        (replace(_EDITED, rehearsal=Rehearsal(starts=True)), {}, []),
        (_EDITED, {"nodes": tuple(map(make_observed_node, NAMES[1:]))}, []),
        (_BAD_METADATA, {}, [Severity.BLOCK]),
        (replace(_EDITED, rehearsal=Rehearsal(starts=True, incomplete_reason="lacks certs")), {}, [Severity.WARN]),
    ],
    ids=[
        "edited",
        "vendor's unit",
        "own unit",
        "script",
        "reboot",
        "certificate",
        "cannot run",
        "starts",
        "down",
        "metadata",
        "incomplete",
    ],
)
def test_only_certain_failure_blocks(host, options: dict[str, object], severities: list[Severity]) -> None:
    rule_input = make_rule_input(**{name: value for name, value in options.items() if name == "nodes"})
    rule_input = replace(rule_input, kind=TaskKind.REBOOTING, hosts={NAMES[0]: host}, reboots="reboots" in options)
    assert [finding.severity for finding in node_restarts(rule_input)] == severities


def test_failure_with_metadata_can_be_ignored_like_other_failed_starts() -> None:
    rule_input = replace(make_rule_input(), kind=TaskKind.REBOOTING, hosts={NAMES[0]: _BAD_METADATA})
    assert [finding.prediction for finding in node_restarts(rule_input)] == [Prediction.FAILED_START]


@pytest.mark.parametrize(
    ("results", "expected"),
    [
        ([Rehearsal(starts=True)], "passed"),
        ([_FAILED, replace(_FAILED, has_metadata=False)], "failed"),
        ([_BAD_INDEX, Rehearsal(starts=True), _BAD_INDEX], "failed"),
        ([_BAD_INDEX, Rehearsal(starts=True), _OTHER_BAD_INDEX], "failed"),
        ([_BAD_INDEX, Rehearsal(starts=True), _FAILED], "inconclusive"),
        ([DriverError("the disk is full")], "inconclusive"),
    ],
)
async def test_running_nodes_are_rehearsed_with_installed_version(
    tmp_path: Path, results: list[object], expected: str
) -> None:
    agent, hosts = make_remote_hosts(tmp_path, inspect_startup=[HOST], read_config_file=[b""], rehearse_start=results)
    cluster = replace(CLUSTER, nodes=tuple(replace(node, image_id="opensearch:2.19.4") for node in CLUSTER.nodes))
    selected, down = frozenset(NAMES[:2]), frozenset(NAMES[:1])
    intent = Intent(TaskKind.REBOOTING, Strategy.IN_PLACE, selected, rehearse=True, down_nodes=down)
    reports = await fetch_host_reports(hosts, cluster, NEW, intent)
    assert (reports[NAMES[0]].rehearsal, reports[NAMES[1]].rehearsal.result) == (None, expected)
    assert {call[3] for call in agent.calls if call[0] == "rehearse_start"} == {HOST.installed.version}
