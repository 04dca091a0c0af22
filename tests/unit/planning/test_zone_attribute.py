"""Tests for detecting which node attribute holds the zone."""

from __future__ import annotations

from dataclasses import replace

import pytest

from shardlift.model import AWARE_OF, AWARENESS, ClusterSettings
from shardlift.planning.allocation.limits import zone_attribute
from tests.support.clusters.observations import CLUSTER, member

OF_ENGINES = {"shard_indexing_pressure_enabled": "true", "xpack.installed": "true", "ml.machine_memory": "1"}
FORCED_AZ = {AWARE_OF: "rack,az", AWARENESS + "force.az.values": "a"}


@pytest.mark.parametrize(
    ("settings", "attributes", "stored", "expected"),
    [
        ({AWARE_OF: "rack"}, {"rack": "r", "zone": "z"}, "", "rack"),
        ({AWARE_OF: "rack,zone"}, {"rack": "r", "zone": "z"}, "", "zone"),
        ({AWARE_OF: "rack,az"}, {"rack": "r", "az": "a"}, "", "rack"),
        (FORCED_AZ, {"rack": "r", "az": "a"}, "", "az"),
        (FORCED_AZ, {"rack": "r", "az": "a"}, "r", "rack"),  # adopted by an older release
        ({AWARE_OF: "rack"}, {"rack": "r", "zone": "z"}, "z", "zone"),  # awareness enabled after adoption
        ({AWARE_OF: "rack"}, {"rack": "a", "disk": "a"}, "a", "rack"),
        ({}, {"rack": "r"}, "", "rack"),
        ({}, {"rack": "r", "temp": "hot"}, "", "rack"),
        ({}, {"temp": "hot"}, "", "zone"),
        ({}, {"rack": "r", "disk": "ssd"}, "", "zone"),
        ({}, {}, "", "zone"),
    ],
)
def test_the_attribute(settings: dict[str, str], attributes: dict[str, str], stored: str, expected: str) -> None:
    known = [replace(node, zone=stored) for node in CLUSTER.nodes]
    members = [member(node.name, attributes=attributes | OF_ENGINES) for node in known]
    assert zone_attribute(ClusterSettings(defaults=settings), members, known) == expected
