"""Tests for the conditions that prevent a canary rejection, and for the manual rejection instructions."""

from dataclasses import replace

import pytest

from shardlift.model import Health, NodePlan, ObservedHost, Readiness, Version
from shardlift.planning.advice.manual_rejection import describe_manual_rejection
from shardlift.planning.advice.manual_upgrade import describe_manual_replacement, describe_manual_upgrade
from shardlift.planning.rejection import RejectionContext, find_rejection_obstacle, is_bootstrap_impossible
from tests.support.clusters.observations import CLUSTER, make_observation, make_observed_node
from tests.support.planning.canary_node import CANARY, NEW, OLD


@pytest.mark.parametrize(
    ("versions", "health", "is_possible"),
    [
        pytest.param(("2.19.4", "2.19.5"), Health.YELLOW, True, id="possible"),
        pytest.param(("2.19.5", "2.19.5"), Health.GREEN, False, id="no_old_node"),
        pytest.param(("2.19.4", "2.19.4"), Health.RED, False, id="red"),
    ],
)
def test_canary_rejection_requires_old_version_node_and_green_or_yellow_health(
    versions, health: Health, is_possible: bool, wording
) -> None:
    canary, *others = (node.name for node in CLUSTER.nodes)
    members = [
        replace(make_observed_node(name), version=Version.parse(version))
        for name, version in zip(others, versions, strict=True)
    ]
    obstacle = find_rejection_obstacle(CLUSTER, canary, OLD, "3.4.0", RejectionContext(members, (), health))
    assert (obstacle is None) is is_possible
    if obstacle:
        assert obstacle.reason == wording


def test_canary_upgrade_command_backs_up_files_needed_to_revert_node() -> None:
    saved = "/var/cache/opensearch-before-3.4.0"
    node = replace(CANARY, version=OLD.version)
    assert [saved in describe_manual_upgrade(node, NEW, canary=canary) for canary in (True, False)] == [True, False]
    before, _, after = describe_manual_rejection(CANARY, OLD, "/data/a,/data/b").partition("systemctl stop")
    checks = (f"saved={saved}; ls $saved/", "--download-only --allow-downgrades opensearch=2.19.4", "|| fail ")
    assert all(fragment in before for fragment in checks)
    assert all(fragment in after for fragment in ('"/data/a" "/data/b"', "tar -c -C $saved ", "--backup=numbered"))


@pytest.mark.parametrize(
    "data", ["", "/", "data", "/data/../etc", "/data; reboot", "/data/$(id)", "/a,", "/a  b", '/a" "/b']
)
def test_canary_rejection_instructions_omit_shell_command_for_unsafe_data_path(data: str) -> None:
    assert "`" not in describe_manual_rejection(CANARY, OLD, data)


def test_manual_instructions_list_which_files_to_move_out_of_data_path(wording) -> None:
    node, data = replace(CANARY, installed_as="tar"), "/mnt/data disk"
    plan = NodePlan("id", node.name, "2.19.4", fresh_data=True)
    for text in (describe_manual_rejection(node, OLD, data), describe_manual_replacement(node, OLD, plan, data)):
        assert '"/mnt/data disk": nodes, _state, indices' in text
        assert text.index("findmnt") < text.index("initial_master_nodes")
        assert text == wording


@pytest.mark.parametrize(
    "key",
    ["", "node.name", "discovery.seed_hosts", "cluster.initial_master_nodes", "cluster.initial_cluster_manager_nodes"],
)
def test_canary_may_bootstrap_new_cluster_unless_its_settings_rule_it_out(key: str) -> None:
    host = ObservedHost(CANARY.name, {key: CANARY.name} if key else {}, 21, has_custom_java=False)
    assert is_bootstrap_impossible(make_observation(readiness=Readiness(hosts=(host,))), CANARY.name) is (
        key == "discovery.seed_hosts"
    )
