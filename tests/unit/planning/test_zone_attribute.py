"""Tests for detecting which node attribute holds the zone."""

from dataclasses import replace

import pytest

from shardlift.model import AWARENESS, AWARENESS_ATTRIBUTES, ClusterSettings
from shardlift.planning.allocation.limits import detect_zone_attribute
from tests.support.clusters.observations import CLUSTER, make_observed_node

BUILT_IN_ATTRIBUTES = {"shard_indexing_pressure_enabled": "true", "xpack.installed": "true", "ml.machine_memory": "1"}
FORCED_AZ = {AWARENESS_ATTRIBUTES: "rack,az", AWARENESS + "force.az.values": "a"}


@pytest.mark.parametrize(
    ("settings", "attributes", "stored", "expected"),
    [
        ({AWARENESS_ATTRIBUTES: "rack"}, {"rack": "r", "zone": "z"}, "", "rack"),
        ({AWARENESS_ATTRIBUTES: "rack,zone"}, {"rack": "r", "zone": "z"}, "", "zone"),
        ({AWARENESS_ATTRIBUTES: "rack,az"}, {"rack": "r", "az": "a"}, "", "rack"),
        (FORCED_AZ, {"rack": "r", "az": "a"}, "", "az"),
        (FORCED_AZ, {"rack": "r", "az": "a"}, "r", "rack"),  # adopted by an older release
        ({AWARENESS_ATTRIBUTES: "rack"}, {"rack": "r", "zone": "z"}, "z", "zone"),  # awareness enabled after adoption
        ({AWARENESS_ATTRIBUTES: "rack"}, {"rack": "a", "disk": "a"}, "a", "rack"),
        ({}, {"rack": "r"}, "", "rack"),
        ({}, {"rack": "r", "temp": "hot"}, "", "rack"),
        ({}, {"temp": "hot"}, "", "zone"),
        ({}, {"rack": "r", "disk": "ssd"}, "", "zone"),
        ({}, {}, "", "zone"),
    ],
)
def test_zone_attribute_is_detected_from_settings_and_nodes(
    settings: dict[str, str], attributes: dict[str, str], stored: str, expected: str
) -> None:
    known = [replace(node, zone=stored) for node in CLUSTER.nodes]
    members = [make_observed_node(node.name, attributes=attributes | BUILT_IN_ATTRIBUTES) for node in known]
    assert detect_zone_attribute(ClusterSettings(defaults=settings), members, known) == expected
