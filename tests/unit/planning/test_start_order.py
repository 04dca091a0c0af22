"""Tests of the start order that a full-cluster restart plans and prints."""

import re
from dataclasses import replace
from functools import partial

import pytest

from shardlift.model import ObservedHost, Policy, Readiness, TaskKind
from shardlift.model.discovery import DiscoveryConfig
from shardlift.model.observation import VotingConfig
from shardlift.planning.advice.manual_upgrade import describe_full_restart_upgrade, describe_manual_restart
from shardlift.planning.advice.runbook import build_runbook
from shardlift.planning.plan.planner import build_draft_plan
from shardlift.planning.rules.registry import check_plan
from tests.support.clusters.observations import NEW, make_observed_node, make_rule_input
from tests.support.clusters.worlds import make_cluster

ENROLLED = {1: [], 2: [1], 3: [1, 2]}


def get_name(number):
    return f"lab-1-ess-esn-{number}-1"


def make_input(seeds, *, data_only=(), voters=None, **more):
    """Return a full-cluster restart of numbered nodes. `seeds` has the numbers or addresses that each node lists."""
    nodes = tuple(
        make_observed_node(
            get_name(number),
            address=f"10.0.0.{number}:9300",
            roles=frozenset({"data"} if number in data_only else {"data", "master"}),
        )
        for number in seeds
    )
    settings = {
        get_name(number): {
            "discovery.seed_hosts": ",".join(seed if isinstance(seed, str) else f"10.0.0.{seed}" for seed in listed)
        }
        for number, listed in seeds.items()
    }
    hosts = tuple(ObservedHost(name, values, 21, has_custom_java=False) for name, values in settings.items())
    defaults = {
        "nodes": nodes,
        "cluster": make_cluster("p" * 32, len(nodes), ("zone-a",)),
        "readiness": Readiness(hosts=hosts),
        "discovery": {name: DiscoveryConfig(values, "opensearch.yml") for name, values in settings.items()},
        "voting": voters and VotingConfig(frozenset(f"id-{get_name(number)}" for number in voters), frozenset()),
    }
    return make_rule_input(has_operator_installation=True, downtime=True, **defaults | more)


def find(rule_input):
    return [finding for finding in check_plan(rule_input) if finding.rule == "node_finds_cluster"]


def list_subjects(rule_input, severity):
    subjects = (finding.subject for finding in find(rule_input) if finding.severity == severity)
    return sorted(name for subject in subjects for name in subject.split(", "))


@pytest.mark.parametrize(
    ("seeds", "more", "first"),
    [
        pytest.param(ENROLLED, {}, [1], id="enrolled"),
        pytest.param(ENROLLED, {"kind": TaskKind.REBOOTING}, [1], id="restart"),
        pytest.param(ENROLLED, {"discovery": {}}, [1], id="no host access"),
        pytest.param({1: [], 2: ["h1"], 3: ["h1", "h2"]}, {}, [1], id="host names"),
        pytest.param(ENROLLED | {4: [1, 2, 3], 5: [1, 2, 3, 4]}, {}, [1, 2], id="five enrolled"),
        pytest.param({1: [], 2: [], 3: [1, 2]}, {}, [1, 2], id="two without seeds"),
        pytest.param({1: [], 2: [3], 3: [2], 4: [1, 2]}, {"data_only": [4]}, [1], id="introduced by a data node"),
        pytest.param({1: [], 2: [1]}, {"voters": [1]}, [], id="only voter"),
        pytest.param({1: [], 2: [1]}, {"data_only": [2]}, [], id="only master"),
        pytest.param({1: [2], 2: [3], 3: [1]}, {}, [], id="ring"),
        pytest.param({number: [1, 2, 3] for number in range(1, 6)}, {}, [], id="majority listed"),
    ],
)
def test_nodes_that_could_miss_the_election_start_first(seeds, more, first):
    rule_input, names = make_input(seeds, **more), list(map(get_name, first))
    assert (list_subjects(rule_input, "block"), list_subjects(rule_input, "warn")) == ([], names)
    assert build_draft_plan(rule_input).starts_first == tuple(names)


@pytest.mark.parametrize(
    ("seeds", "more", "blocked"),
    [
        pytest.param({1: [], 2: [3], 3: [2]}, {}, [1], id="not listed"),
        pytest.param({1: [], 2: [], 3: []}, {}, [1, 2, 3], id="no seeds at all"),
        pytest.param({1: [], 2: [3], 3: [2], 4: [1]}, {"data_only": [4]}, [1], id="listed by a data node only"),
        pytest.param({1: [2], 2: [1], 3: [4], 4: [5], 5: [3]}, {}, [1, 2], id="separate minority"),
        pytest.param({1: [], 2: [1]}, {"voters": [2]}, [1], id="listed by the only voter"),
        pytest.param({1: [], 2: []}, {"voters": [1]}, [2], id="the only voter needs no seeds"),
        pytest.param({1: [2], 2: [3], 3: [1], 4: []}, {"data_only": [4]}, [4], id="data node"),
    ],
)
def test_restart_is_blocked_if_no_order_can_work(seeds, more, blocked):
    assert list_subjects(make_input(seeds, **more), "block") == list(map(get_name, blocked))
    assert list_subjects(make_input(seeds, **more, discovery={}), "block") == [], "the files may have been fixed"


def test_no_order_is_planned_if_no_seed_host_is_a_known_address():
    rule_input = make_input({number: ["192.0.2.7"] for number in (1, 2, 3)})
    assert (build_draft_plan(rule_input).starts_first, len(list_subjects(rule_input, "warn"))) == ((), 3)


def test_findings_explain_the_order(wording):
    assert "\n".join(map(str, find(make_input(ENROLLED)))) == wording
    assert "\n".join(map(str, find(make_input({1: [2], 2: [1], 3: [4], 4: [5], 5: [3]})))) == wording


def test_runbook_starts_the_node_first_and_waits_for_it(wording):
    rule_input = make_input({1: [2, 3], 2: [], 3: [1, 2]}, discovery={})
    rule_input = replace(rule_input, observation=replace(rule_input.observation, elected_master=get_name(1)))
    on_hosts = [action for action in build_runbook(rule_input, build_draft_plan(rule_input)) if action.node]
    starts = on_hosts[3:]
    assert [action.where for action in starts] == list(map(get_name, (2, 1, 3)))
    assert [action.until for action in starts] == wording


@pytest.mark.parametrize("first", [[], ["h1"], ["h1", "h2"]])
@pytest.mark.parametrize(
    "describe",
    [
        partial(describe_full_restart_upgrade, None, NEW),
        partial(describe_manual_restart, None, Policy(downtime=True)),
        partial(describe_manual_restart, None, Policy(downtime=True, reboot=True)),
    ],
    ids=["upgrade", "restart", "reboot"],
)
def test_manual_instructions_name_all_first_nodes(describe, first):
    assert re.findall(r"\bh\d\b", describe(first)) == first


def test_manual_instructions_explain_the_order(wording):
    assert describe_full_restart_upgrade(None, NEW, ["h1"]) == wording
    assert describe_manual_restart(None, Policy(downtime=True), ["h1", "h2"]) == wording
    assert describe_manual_restart(None, Policy(downtime=True, reboot=True), ["h1"]) == wording
