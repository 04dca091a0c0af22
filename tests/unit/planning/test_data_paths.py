"""Tests that each data path is judged by itself, as the engines do."""

import pytest

from shardlift.model import ClusterSettings, Severity, Strategy
from shardlift.model.observation import Disk
from shardlift.planning.reindex.disk_space import measure_room_bytes
from shardlift.planning.rules.registry import check_plan
from tests.support.clusters.observations import NAMES, make_observed_node, make_rule_input


def make_node(*free):
    disks = tuple(Disk(1000, available) for available in free)
    return make_observed_node(NAMES[0], path_disks=disks, disk_total_bytes=2000, disk_available_bytes=sum(free))


@pytest.mark.parametrize(("free", "expected"), [((20, 500), [Severity.WARN]), ((120, 500), [])])
def test_full_path_blocks_writes_while_the_other_takes_replicas(free, expected):
    nodes = (make_node(*free), *map(make_observed_node, NAMES[1:]))
    findings = check_plan(make_rule_input(Strategy.IN_PLACE, nodes=nodes))
    assert [finding.severity for finding in findings if finding.rule == "disk_watermarks"] == expected


def test_rebuild_has_only_the_room_of_the_fullest_path():
    assert measure_room_bytes([make_node(20, 900)], ClusterSettings())[NAMES[0]] < 0
