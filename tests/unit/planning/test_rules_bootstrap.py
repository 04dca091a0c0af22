"""Tests that advice to remove the initial master nodes never leaves a node without a discovery setting."""

from dataclasses import replace

import pytest

from shardlift.messages.remedy import get_commands
from shardlift.model import NodePlan, ObservedHost, Readiness
from shardlift.planning.advice.manual_rejection import describe_manual_rejection
from shardlift.planning.advice.manual_upgrade import describe_manual_replacement
from shardlift.planning.rules.discovery import bootstrap_over
from tests.support.clusters.observations import NAMES, OLD, make_observed_node, make_rule_input
from tests.support.planning.canary_node import CANARY

BOOTSTRAP = {"cluster.initial_master_nodes": NAMES[0]}
SEEDS = {"discovery.seed_hosts": "10.0.0.1"}
NODES = (
    make_observed_node(NAMES[0], address="10.0.0.1:9300"),
    make_observed_node(NAMES[1], address="[fd00::2]:9301"),
    make_observed_node(NAMES[2], address="10.0.0.3:9300", roles=frozenset({"data"})),
)


def get_remedies(*settings, containers=()):
    hosts = tuple(
        ObservedHost(name, own, 21, has_custom_java=False) for name, own in zip(NAMES, settings, strict=False)
    )
    readiness = Readiness(hosts=hosts, containers=frozenset(containers))
    findings = bootstrap_over(make_rule_input(nodes=NODES, has_operator_installation=True, readiness=readiness))
    return {finding.subject: finding.remedy for finding in findings}


def test_only_discovery_setting_is_replaced_with_addresses_of_masters(wording):
    remedies = get_remedies(BOOTSTRAP, BOOTSTRAP | SEEDS, SEEDS)
    assert {node: get_commands(remedy) for node, remedy in remedies.items()} == {
        NAMES[0]: ('discovery.seed_hosts: ["10.0.0.1:9300", "[fd00::2]:9301"]',),
        NAMES[1]: (),
    }
    assert remedies[NAMES[0]] == wording


@pytest.mark.parametrize(
    "key", ["discovery.seed_providers", "discovery.zen.ping.unicast.hosts", "discovery.zen.hosts_provider"]
)
def test_seed_hosts_are_not_advised_beside_another_discovery_setting(key):
    assert "seed_hosts" not in get_remedies(BOOTSTRAP | {key: "file"})[NAMES[0]]


def test_advice_omits_container_addresses_because_they_change():
    remedy = get_remedies(BOOTSTRAP, containers=NAMES)[NAMES[0]]
    assert "discovery.seed_hosts" in remedy
    assert "10.0.0.1" not in remedy


@pytest.mark.parametrize("installed_as", ["deb", "tar"])
def test_manual_instructions_require_seed_hosts_before_the_removal(installed_as):
    node, plan = replace(CANARY, installed_as=installed_as), NodePlan("id", CANARY.name, "2.19.4", fresh_data=True)
    for text in (describe_manual_rejection(node, OLD, "/data"), describe_manual_replacement(node, OLD, plan, "/data")):
        assert text.index("discovery.seed_hosts") < text.index("initial_master_nodes")
