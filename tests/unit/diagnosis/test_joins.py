"""Tests for nodes that their cluster refuses, or would refuse."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.diagnosis.decisions import RecoveryDecision, WayOut, decide_recovery
from shardlift.diagnosis.evidence import DataPath, NodeEvidence, ServiceState
from shardlift.diagnosis.joins import add_join_problems, find_join_refusal
from shardlift.diagnosis.membership import find_required_release
from shardlift.diagnosis.report import NodeDiagnosis, build_diagnosis
from shardlift.diagnosis.steps import DiagnosisStep, StepKind
from shardlift.diagnosis.upgrade_steps import DiagnosisScope
from shardlift.model import EngineKind, Version
from shardlift.releases.engine_release import EngineRelease

# Three records of the last node in long/hosts/test_diagnosis_clusters.py, with shortened stack traces.
LOG = (Path(__file__).parents[2] / "data/join_logs/opensearch-2.19.4.txt").read_text().splitlines()
LOST_ELECTION, JOINED, REFUSED = LOG[:4], LOG[4:5], LOG[5:]
UNLISTED = (Path(__file__).parents[2] / "data/join_logs/unlisted-certificate.txt").read_text().splitlines()
REFUSAL = "node version [2.19.4] is not supported. All nodes in the cluster are of a higher major [3]."
# The string constants of Elasticsearch 7.17.29, 8.19.0 and 9.2.4, with sample values.
ELASTICSEARCH_REFUSALS = [
    "node version [7.17.29] may not join a cluster comprising only nodes of version [8.19.0] or greater",
    "node version [7.10.2] is not supported. The cluster contains nodes with version [8.19.0], which is incompatible.",
    "node with version [8.19.0] may not join a cluster with minimum version [9.2.4]",
    "node with transport version [8.19.0] may not join a cluster with minimum transport version [9.2.4]",
    "node with system index mappings versions [{}] may not join a cluster with minimum system index mappings versions",
    "index [books/uIA67lPgRRuYCrs9jdtTJQ] version not supported: 9.2.4 maximum compatible index version is: 8.19.0",
]


def make_node(host, version, engine=EngineKind.OPENSEARCH):
    release = EngineRelease(engine, Version.parse(version))
    paths = (DataPath("/data", written_by=release),)
    settings = {"discovery.seed_hosts": "h1,h2"}
    return NodeEvidence(host, "node", ServiceState.RUNNING, installed=release, data_paths=paths, settings=settings)


def test_refusal_counts_until_node_joins():
    assert find_join_refusal(LOG) == REFUSAL
    assert find_join_refusal(LOG + JOINED) == ""
    assert find_join_refusal(LOST_ELECTION) == ""


def test_refusal_of_another_node_is_ignored_after_unrelated_failed_join():
    record = "[2027-01-02T12:30:00,000][WARN ][o.o.c.c.Coordinator] [h3] failed to validate incoming join request"
    assert find_join_refusal([*JOINED, *LOST_ELECTION, record, *REFUSED[1:]]) == ""


@pytest.mark.parametrize("message", ELASTICSEARCH_REFUSALS)
def test_elasticsearch_refusal_is_found_in_text_and_json_logs(message):
    trace = f"Caused by: java.lang.IllegalStateException: {message}"
    record = json.dumps({"message": "failed to join {h1} with JoinRequest", "error.stack_trace": f"{trace}\n\tat a.b"})
    zen = f"[2027-01-02T12:30:00,000][INFO ] failed to send join request to master [h1], reason [{trace}"
    (refusal,) = {find_join_refusal(log) for log in ([REFUSED[0], trace], [record], [zen])}
    assert refusal
    assert message.endswith(refusal)


@pytest.mark.parametrize(
    ("others", "is_refused"),
    [
        ([make_node("h2", "3.4.0")], True),
        ([make_node("h2", "2.19.4")], False),
        ([NodeEvidence("h2", "")], True),
        ([], True),
    ],
    ids=["newer", "same", "unreachable", "unexamined"],
)
async def test_log_is_checked_if_another_node_may_be_newer(others, is_refused):
    async def read_log(_node):
        return LOG

    nodes = await add_join_problems([make_node("h1", "2.19.4"), *others], read_log)
    assert [node.is_refused for node in nodes] == [is_refused] + [False] * len(others)


@pytest.mark.parametrize(
    ("engine", "old", "new", "is_required"),
    [
        (EngineKind.ELASTICSEARCH, "7.10.2", "7.13.4", False),
        (EngineKind.ELASTICSEARCH, "7.10.2", "7.14.0", True),
        (EngineKind.OPENSEARCH, "2.18.0", "2.19.4", False),
    ],
)
def test_only_recent_elasticsearch_refuses_older_minor_version(engine, old, new, is_required):
    nodes = [make_node("h1", old, engine), make_node("h2", new, engine)]
    assert find_required_release(nodes[0], nodes) == (nodes[1].written_by if is_required else None)


def test_old_node_starts_before_upgraded_nodes_can_form_cluster_without_it():
    nodes = [replace(make_node(*pair), state=ServiceState.STOPPED) for pair in (("h1", "3.4.0"), ("h2", "2.19.4"))]
    results = [NodeDiagnosis(node, RecoveryDecision(WayOut.REPAIR, target=node.installed)) for node in nodes]
    starts = [DiagnosisStep(StepKind.START, node.host, "Start") for node in nodes]
    steps = build_diagnosis(DiagnosisScope(["books"], name="books"), results, starts, []).steps
    assert [step.host for step in steps[:2]] == ["h2", "h1"]


@pytest.mark.parametrize(
    ("states", "ways_out"),
    [
        (("running", "running"), ("none", "repair")),
        (("running", "starting"), ("none", "repair")),
        (("starting", "running"), ("unknown", "none")),
    ],
)
async def test_node_that_keeps_failing_to_join_needs_a_repair_if_the_others_are_up(states, ways_out):
    async def read_log(node):
        return UNLISTED if node.host == "h2" else JOINED

    nodes = [replace(make_node(f"h{at}", "2.19.4"), state=ServiceState(state)) for at, state in enumerate(states, 1)]
    nodes = await add_join_problems(nodes, read_log)
    assert "nodes_dn" in nodes[1].join_problem
    assert tuple(decide_recovery(node, nodes, is_adopted=True).way_out for node in nodes) == ways_out
