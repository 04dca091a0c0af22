"""Tests for the conditions that prevent a canary rejection, and for the manual rejection instructions."""

from __future__ import annotations

from dataclasses import replace

import pytest

from shardlift.model import Health, HostSeen, NodePlan, Readiness, Version
from shardlift.planning.advice.by_hand import instruction, replacement_instruction
from shardlift.planning.advice.by_hand_back import rejection_instruction
from shardlift.planning.rejection import Surroundings, cannot_bootstrap, obstacle
from tests.support.clusters.observations import CLUSTER, member, seen
from tests.support.planning.canary_node import CANARY, NEW, OLD


@pytest.mark.parametrize(
    ("versions", "health", "words"),
    [
        (("2.19.4", "2.19.5"), Health.YELLOW, None),
        (("2.19.5", "2.19.5"), Health.GREEN, "no other data node is as old as opensearch:2.19.4"),
        (("2.19.4", "2.19.4"), Health.RED, "the cluster is red"),
    ],
)
def test_the_cluster_must_accept_the_old_version_and_miss_no_data(versions, health: Health, words: str | None) -> None:
    canary, *others = (node.name for node in CLUSTER.nodes)
    members = [replace(member(name), version=Version.parse(one)) for name, one in zip(others, versions, strict=True)]
    found = obstacle(CLUSTER, canary, OLD, "3.4.0", Surroundings(members, (), health))
    assert (found and found.reason[: len(words or "")]) == words


def test_the_line_for_a_canary_saves_what_the_line_back_needs() -> None:
    saved = "/var/cache/opensearch-before-3.4.0"
    node = replace(CANARY, version=OLD.version)
    assert [saved in instruction(node, NEW, canary=canary) for canary in (True, False)] == [True, False]
    before, _, after = rejection_instruction(CANARY, OLD, "/data/a,/data/b").partition("systemctl stop")
    assert all(words in before for words in (f"ls {saved}/", "--download-only opensearch=2.19.4", "exit 1"))
    assert all(words in after for words in ('"/data/a" "/data/b"', f"--backup=numbered {saved}/"))


@pytest.mark.parametrize(
    "data", ["", "/", "data", "/data/../etc", "/data; reboot", "/data/$(id)", "/a,", "/a  b", '/a" "/b']
)
def test_a_data_path_that_is_not_plain_gets_words_and_no_command(data: str) -> None:
    assert "`" not in rejection_instruction(CANARY, OLD, data)


def test_instructions_without_a_command_list_the_entries_to_move() -> None:
    node, data = replace(CANARY, installed_as="tar"), "/mnt/data disk"
    plan = NodePlan("id", node.name, "2.19.4", fresh_data=True)
    for text in (rejection_instruction(node, OLD, data), replacement_instruction(node, OLD, plan, data)):
        assert '"/mnt/data disk": nodes, _state, indices' in text
        assert text.index("findmnt") < text.index("Stop the node, and move only") < text.index("initial_master_nodes")


@pytest.mark.parametrize(
    "key", ["", "node.name", "cluster.initial_master_nodes", "cluster.initial_cluster_manager_nodes"]
)
def test_only_reported_settings_prove_that_a_master_cannot_bootstrap(key: str) -> None:
    host = HostSeen(CANARY.name, {key: CANARY.name} if key else {}, 21, own_java=False)
    assert cannot_bootstrap(seen(readiness=Readiness(hosts=(host,))), CANARY.name) is (key == "node.name")
