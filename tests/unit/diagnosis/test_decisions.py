"""Tests for the way out of clusters with several nodes."""

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from shardlift.diagnosis.causes import CauseKind, find_causes
from shardlift.diagnosis.compatibility import can_open_data
from shardlift.diagnosis.evidence import DataPath, Keystore, NodeEvidence, ServiceState
from shardlift.diagnosis.report import NodeDiagnosis, build_diagnosis, decide_recovery_for_all_nodes
from shardlift.diagnosis.upgrade_steps import DiagnosisScope, iter_upgrade_steps
from shardlift.model import EngineKind, Version
from shardlift.releases.engine_release import EngineRelease

SCOPE = DiagnosisScope(["--here"], ["--here"])
OLD, NEW = "7.17.29", "8.19.21"
REMOVED = {"node.max_local_storage_nodes": "1"}
VERSIONS = st.sampled_from(["6.8.23", "7.10.2", OLD, "8.19.0", NEW, "9.5.3", "10.0.0"])


def make_release(version):
    return EngineRelease(EngineKind.ELASTICSEARCH, Version.parse(version))


def make_node(written_by, installed, state=ServiceState.FAILED, oldest_index="7.0.0", **facts):
    path = DataPath("/data", written_by=make_release(written_by), oldest_index=make_release(oldest_index))
    known = {
        "installed": make_release(installed),
        "data_paths": (path,),
        "has_all_indices": True,
        "is_config_known": True,
    }
    return NodeEvidence("h1", "elasticsearch.service", state, **known, **facts)


STUCK = make_node(OLD, NEW, settings=REMOVED)
CONVERTED = replace(STUCK, keystore=Keystore(7, has_password=False))
UPGRADED = make_node(NEW, NEW, ServiceState.RUNNING)
UNTOUCHED = make_node(OLD, OLD, ServiceState.RUNNING)
UNREACHABLE = NodeEvidence("h3", "")
UNEXPLAINED = make_node(OLD, NEW, log_cause="java.lang.NullPointerException")
SEEDS = {"discovery.seed_hosts": "h1"}
BEHIND = make_node(OLD, OLD, settings=SEEDS)
CLUSTERS = {
    "first node": ([STUCK, UNTOUCHED, UNTOUCHED], ["back", "none", "none"]),
    "last node": ([STUCK, UPGRADED, UPGRADED], ["forward", "none", "none"]),
    "all nodes": ([STUCK, STUCK, STUCK], ["back", "back", "back"]),
    "one converted keystore": ([CONVERTED, STUCK], ["forward", "forward"]),
    "one node cannot follow": ([CONVERTED, UNEXPLAINED], ["back", "back"]),
    "old index elsewhere": ([CONVERTED, make_node(OLD, OLD, ServiceState.RUNNING, "6.8.0")], ["back", "none"]),
    "unreachable node": ([CONVERTED, UNREACHABLE], ["back", "unknown"]),
    "nothing to rejoin": ([UNEXPLAINED, UPGRADED, UPGRADED], ["unknown", "none", "none"]),
    "two stragglers": ([UNEXPLAINED, UNEXPLAINED, *[UPGRADED] * 3], ["unknown", "unknown", "none", "none", "none"]),
    "no known cause": ([replace(CONVERTED, settings={})], ["back"]),
    "unexamined masters": (
        [replace(CONVERTED, settings={**REMOVED, "discovery.seed_hosts": "m1,m2"})] * 2,
        ["back"] * 2,
    ),
    "shared package": ([replace(node, shared_home="/opt/es") for node in (UNEXPLAINED, UPGRADED)], ["unknown", "none"]),
    "downgrade by hand": ([make_node(NEW, OLD), BEHIND], ["forward", "forward"]),
    "left behind": ([BEHIND, UPGRADED, UPGRADED], ["forward", "none", "none"]),
    "one old node is running": ([BEHIND, UPGRADED, UNTOUCHED], ["repair", "none", "none"]),
    "left behind with old index": (
        [make_node(OLD, OLD, oldest_index="6.8.0", settings=SEEDS), UPGRADED],
        ["unknown", "none"],
    ),
    "only the name is shared": ([make_node(OLD, OLD), UPGRADED], ["unknown", "none"]),
    "refused join": ([replace(UNTOUCHED, is_refused=True, settings=SEEDS), UPGRADED], ["forward", "none"]),
    "other cluster": ([STUCK, replace(UPGRADED, settings={"cluster.name": "logs"})], ["back", "none"]),
}


@pytest.mark.parametrize("case", CLUSTERS)
def test_recovery_strategy_depends_on_all_nodes(case):
    nodes, expected = CLUSTERS[case]
    assert [
        decision.way_out for decision in decide_recovery_for_all_nodes(list(map(replace, nodes)), SCOPE)
    ] == expected


@pytest.mark.parametrize(
    ("seed_hosts", "way_out", "notes"), [("h1.example.org:9300,127.0.0.1", "forward", 0), ("h1,h2", "back", 1)]
)
def test_diagnosis_recommends_revert_if_other_nodes_were_not_examined(seed_hosts, way_out, notes):
    node = replace(CONVERTED, settings={**REMOVED, "discovery.seed_hosts": seed_hosts})
    (decision,) = decide_recovery_for_all_nodes([node], SCOPE)
    assert decision.way_out == way_out
    assert len(build_diagnosis(SCOPE, [NodeDiagnosis(node, decision)], [], []).notes) == notes


NODES = st.builds(
    make_node,
    VERSIONS,
    VERSIONS,
    st.sampled_from(ServiceState),
    keystore=st.builds(Keystore, st.integers(3, 8), st.booleans()),
    settings=st.sampled_from([{}, REMOVED, SEEDS]),
    log_cause=st.sampled_from(["", "failed to parse mapping", "cannot downgrade a node from version [8.19.0]"]),
)


@pytest.mark.slow
@settings(max_examples=300)
@given(st.lists(NODES, min_size=1, max_size=3))
def test_recovery_target_opens_data_and_is_not_left_by_all_other_nodes(nodes):
    for node, decision in zip(nodes, decide_recovery_for_all_nodes(nodes, SCOPE), strict=True):
        if decision.target is not None:
            assert node.state.is_down
            assert decision.target >= node.written_by
            assert decision.target in {node.installed, *(other.written_by for other in nodes)}
            assert can_open_data(node, decision.target)
            majors = [other.written_by.version.major for other in nodes if other is not node]
            assert decision.target.version.major >= min(majors, default=0)


def test_two_releases_in_one_directory_are_the_only_cause():
    error = "java.lang.NoSuchMethodError: 'void org.elasticsearch.common.Strings.<init>()'"
    node = make_node(OLD, NEW, log_cause=error, mixed_versions=(Version.parse(OLD), Version.parse(NEW)))
    assert [cause.kind for cause in find_causes(node)] == [CauseKind.MIXED_VERSIONS]


@pytest.mark.parametrize(
    ("versions", "expected"),
    [([OLD] * 3, True), ([NEW, OLD, OLD], False), ([OLD], False)],
    ids=["rolling", "partly upgraded", "full-cluster restart"],
)
def test_upgrade_step_asks_for_repository_only_if_upgrade_requires_one(versions, expected):
    running = [make_release(version) for version in versions]
    *_, upgrade = iter_upgrade_steps(SCOPE, [UNTOUCHED] * len(running), running, make_release(NEW), [])
    assert ("needs a snapshot repository" in upgrade.text) is expected
