"""Tests for the zone migration rules: forced zones, disk space, and enabling awareness afterward."""

import re
from dataclasses import replace

import pytest

from shardlift.model import AWARENESS_ATTRIBUTES, ClusterSettings, ForcedZones, Severity
from shardlift.planning.rules.registry import check_plan
from shardlift.planning.rules.zones import get_settings_during_move, plan_forced_zones, should_enable_awareness
from tests.support.clusters.observations import (
    AWARENESS,
    NAMES,
    get_rule_ids,
    make_observed_node,
    make_rule_input,
    make_zone_migration_input,
)

FORCED_ZONES = AWARENESS + "force.zone.values"


def get_zone_findings(*inputs: object) -> list[tuple[str, Severity]]:
    findings = check_plan(make_zone_migration_input(*inputs))  # type: ignore[arg-type]
    return [
        (finding.rule, finding.severity) for finding in findings if finding.rule in {"zone_ceiling", "zones_present"}
    ]


@pytest.mark.parametrize(
    ("forced", "replicas", "severity"),
    [
        ("zone-a,zone-b", 2, Severity.WARN),  # with zone-a, there would be three zones with one copy each
        ("zone-b", 2, Severity.WARN),  # the move adds zone-c
        ("zone-b,zone-c", 1, None),  # the list already has the node's new zone
        (None, 2, None),
    ],
)
def test_move_that_changes_forced_zones_warns(forced: str | None, replicas: int, severity: Severity | None) -> None:
    assert get_zone_findings({0: "zone-c"}, forced, replicas) == ([("zone_ceiling", severity)] if severity else [])


def test_finding_lists_forced_zones_during_and_after_move(wording) -> None:
    (finding,) = (
        candidate
        for candidate in check_plan(make_zone_migration_input({0: "zone-c"}, "zone-a,zone-b"))
        if candidate.rule == "zone_ceiling"
    )
    assert re.findall(r"zone-\w(?:,zone-\w)*", finding.reason) == ["zone-b", "zone-b,zone-c"]
    assert finding.reason == wording
    (finding,) = (
        candidate
        for candidate in check_plan(make_zone_migration_input({0: "zone-b"}, "zone-a"))
        if candidate.rule == "zone_ceiling"
    )
    assert re.findall(r"zone-\w", finding.reason) == ["zone-b"]
    assert finding.reason == wording


def test_plan_reads_forced_zones_from_node_config() -> None:
    inputs = make_zone_migration_input({0: "zone-c"}, None)
    forced = {FORCED_ZONES: "zone-a,zone-b"}
    configured = replace(inputs.observation.settings, persistent={AWARENESS + "attributes": "zone"}, defaults=forced)
    inputs = replace(inputs, observation=replace(inputs.observation, settings=configured))
    assert plan_forced_zones(inputs) == ForcedZones(("zone-a",), ("zone-c",), ("zone-a", "zone-b"))
    assert get_settings_during_move(inputs).get_effective_value(FORCED_ZONES) == "zone-b"


def test_data_from_vacated_zone_can_move_to_other_zones() -> None:
    """A vacated zone is no longer forced, so other zones can take its data.

    zone-a has two nodes, one of them nearly full. While the zone is forced, that node needs space for the other's data.
    """
    full = tuple(
        replace(node, disk_available_bytes=180) if node.name == NAMES[1] else node
        for node in make_zone_migration_input({}, None).observation.nodes
    )
    zones = ("zone-a", "zone-a", "zone-b", "zone-b")
    nodes = tuple(replace(node, attributes={"zone": zone}) for node, zone in zip(full, zones, strict=True))
    for target, rules in (({0: "zone-c", 1: "zone-c"}, set()), ({0: "zone-c"}, {"disk_room"})):
        inputs = make_zone_migration_input(target, "zone-a,zone-b")
        assert (
            get_rule_ids(
                check_plan(replace(inputs, observation=replace(inputs.observation, nodes=nodes))), Severity.BLOCK
            )
            == rules
        )


def test_awareness_is_enabled_only_if_all_copies_can_be_allocated(wording) -> None:
    def check_awareness(replicas: int, zones: dict[int, str], **more: object) -> tuple[bool, list[str]]:
        inputs = make_zone_migration_input(zones, None, replicas, "zone-b")
        observation = replace(inputs.observation, settings=ClusterSettings(**more))  # type: ignore[arg-type]
        inputs = replace(inputs, observation=observation, spreads_over_zones=True)
        return should_enable_awareness(inputs), [
            finding.reason for finding in check_plan(inputs) if finding.rule == "zone_ceiling"
        ]

    assert check_awareness(1, {0: "zone-c"})[0]
    assert check_awareness(1, {0: "zone-c"})[1][0] == wording(name="enabled")
    # A zone can hold at most two of the four copies, and zone-c has only one node.
    assert check_awareness(3, {0: "zone-c"})[0] is False
    assert check_awareness(3, {0: "zone-c"})[1][0] == wording(name="3_of_4_copies_fit")
    assert check_awareness(1, {0: "zone-b"})[0] is False
    assert check_awareness(1, {0: "zone-b"})[1][0] == wording(name="single_zone")
    for layer in ("persistent", "transient", "defaults"):
        assert check_awareness(1, {0: "zone-c"}, **{layer: {AWARENESS_ATTRIBUTES: "rack"}}) == (False, []), (
            "another attribute already separates the copies"
        )


def test_insufficient_zone_capacity_blocks_even_without_forced_zones() -> None:
    assert get_zone_findings({0: "zone-b"}, None, 2) == [], "a single zone takes all copies"
    # A zone can hold at most two of the four copies. The new zone has one node, so it can hold only one.
    assert get_zone_findings({0: "zone-c"}, None, 3, "zone-b") == [("zone_ceiling", Severity.BLOCK)]
    assert get_zone_findings({0: "zone-c"}, None, 1, "zone-b") == []


def test_data_node_without_zone_warns() -> None:
    settings = ClusterSettings({AWARENESS + "attributes": "zone"})
    nodes = (*(make_observed_node(name) for name in NAMES[:2]), make_observed_node(NAMES[2], attributes={}))
    (finding,) = check_plan(make_rule_input(nodes=nodes, settings=settings))
    assert (finding.rule, finding.severity, finding.subject) == ("zones_present", Severity.WARN, NAMES[2])


def test_zone_rules_support_custom_awareness_attribute() -> None:
    """The node in zone-a is missing. The other two nodes are in zone-b, and their disks are nearly full."""
    nodes = tuple(
        make_observed_node(name, attributes={"rack_id": "zone-b"}, disk_available_bytes=180) for name in NAMES[1:]
    )
    empty = make_observed_node(
        "stranger-1-1", attributes={"rack_id": "zone-c"}, disk_total_bytes=9000, disk_available_bytes=9000
    )
    for forced, rules in (
        ("zone-a,zone-b,zone-c", {"disk_room"}),
        ("zone-a,zone-c", set()),
        ("zone-d", {"zones_present"}),
    ):
        aware = {AWARENESS + "attributes": "rack_id,host", AWARENESS + "force.rack_id.values": forced}
        findings = check_plan(make_rule_input(nodes=(*nodes, empty), settings=ClusterSettings(defaults=aware)))
        assert get_rule_ids(findings, Severity.BLOCK) & {"disk_room", "zones_present"} == rules, forced
