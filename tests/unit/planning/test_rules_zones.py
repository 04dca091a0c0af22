"""Tests for the zone migration rules: forced zones, disk space, and enabling awareness afterward."""

from __future__ import annotations

from dataclasses import replace

import pytest

from shardlift.model import AWARE_OF, ClusterSettings, ForcedZones, Severity
from shardlift.planning.rules.lists import check_plan
from shardlift.planning.rules.zones import forced_zones, held_settings, turns_aware
from tests.support.clusters.observations import AWARENESS, NAMES, member, moved, rule_input, rules_of

FORCED_ZONES = AWARENESS + "force.zone.values"


def zone_findings(*asked: object) -> list[tuple[str, Severity]]:
    found = check_plan(moved(*asked))  # type: ignore[arg-type]
    return [(one.rule, one.severity) for one in found if one.rule in {"zone_ceiling", "zones_present"}]


@pytest.mark.parametrize(
    ("forced", "replicas", "severity"),
    [
        ("zone-a,zone-b", 2, Severity.WARN),  # with zone-a, there would be three zones with one copy each
        ("zone-b", 2, Severity.WARN),  # the move adds zone-c
        ("zone-b,zone-c", 1, None),  # the list already has the node's new zone
        (None, 2, None),
    ],
)
def test_a_move_that_leaves_a_forced_zone_warns(forced: str | None, replicas: int, severity: Severity | None) -> None:
    assert zone_findings({0: "zone-c"}, forced, replicas) == ([("zone_ceiling", severity)] if severity else [])


def test_the_finding_names_the_forced_zones_during_and_after_the_move() -> None:
    (finding,) = (one for one in check_plan(moved({0: "zone-c"}, "zone-a,zone-b")) if one.rule == "zone_ceiling")
    assert finding.reason == "the forced zones will be zone-b during the move and zone-b,zone-c after it"
    (finding,) = (one for one in check_plan(moved({0: "zone-b"}, "zone-a")) if one.rule == "zone_ceiling")
    assert finding.reason == "the forced zones will be none during the move and zone-b after it"


def test_the_plan_reads_forced_zones_from_the_node_configuration() -> None:
    asked = moved({0: "zone-c"}, None)
    forced = {FORCED_ZONES: "zone-a,zone-b"}
    configured = replace(asked.seen.settings, persistent={AWARENESS + "attributes": "zone"}, defaults=forced)
    asked = replace(asked, seen=replace(asked.seen, settings=configured))
    assert forced_zones(asked) == ForcedZones(("zone-a",), ("zone-c",), ("zone-a", "zone-b"))
    assert held_settings(asked).effective(FORCED_ZONES) == "zone-b"


def test_other_zones_get_the_data_of_a_zone_without_nodes() -> None:
    """A vacated zone is no longer forced, so other zones can take its data.

    zone-a has two nodes, one of them nearly full. While the zone is forced, that node needs space for the other's data.
    """
    full = tuple(
        replace(node, disk_available_bytes=180) if node.name == NAMES[1] else node
        for node in moved({}, None).seen.nodes
    )
    zones = ("zone-a", "zone-a", "zone-b", "zone-b")
    nodes = tuple(replace(node, attributes={"zone": zone}) for node, zone in zip(full, zones, strict=True))
    for target, rules in (({0: "zone-c", 1: "zone-c"}, set()), ({0: "zone-c"}, {"disk_room"})):
        asked = moved(target, "zone-a,zone-b")
        assert rules_of(check_plan(replace(asked, seen=replace(asked.seen, nodes=nodes))), Severity.BLOCK) == rules


def test_shardlift_turns_on_awareness_only_if_every_copy_has_a_place() -> None:
    def found(replicas: int, zones: dict[int, str], **more: object) -> tuple[bool, list[str]]:
        asked = moved(zones, None, replicas, "zone-b")
        seen = replace(asked.seen, settings=ClusterSettings(**more))  # type: ignore[arg-type]
        asked = replace(asked, seen=seen, spreads=True)
        return turns_aware(asked), [one.reason for one in check_plan(asked) if one.rule == "zone_ceiling"]

    assert found(1, {0: "zone-c"})[0]
    assert "the engine will spread shard copies across the zones" in found(1, {0: "zone-c"})[1][0]
    # A zone can hold at most two of the four copies, and zone-c has only one node.
    assert found(3, {0: "zone-c"})[0] is False
    assert found(3, {0: "zone-c"})[1][0].endswith("only 3 of 4 copies of each shard of books can be allocated")
    assert found(1, {0: "zone-b"})[1][0].endswith("data nodes are only in zone-b")
    for layer in ("persistent", "transient", "defaults"):
        assert found(1, {0: "zone-c"}, **{layer: {AWARE_OF: "rack"}}) == (False, []), (
            "another attribute already separates the copies"
        )


def test_a_move_that_leaves_too_few_places_blocks_without_forced_zones_too() -> None:
    assert zone_findings({0: "zone-b"}, None, 2) == [], "a single zone takes all copies"
    # A zone can hold at most two of the four copies. The new zone has one node, so it can hold only one.
    assert zone_findings({0: "zone-c"}, None, 3, "zone-b") == [("zone_ceiling", Severity.BLOCK)]
    assert zone_findings({0: "zone-c"}, None, 1, "zone-b") == []


def test_a_data_node_without_a_zone_warns() -> None:
    settings = ClusterSettings({AWARENESS + "attributes": "zone"})
    nodes = (*(member(name) for name in NAMES[:2]), member(NAMES[2], attributes={}))
    (finding,) = check_plan(rule_input(nodes=nodes, settings=settings))
    assert (finding.rule, finding.severity, finding.subject) == ("zones_present", Severity.WARN, NAMES[2])


def test_the_rules_know_zones_by_any_attribute() -> None:
    """The node in zone-a is missing. The other two nodes are in zone-b, and their disks are nearly full."""
    nodes = tuple(member(name, attributes={"rack_id": "zone-b"}, disk_available_bytes=180) for name in NAMES[1:])
    empty = member("stranger-1-1", attributes={"rack_id": "zone-c"}, disk_total_bytes=9000, disk_available_bytes=9000)
    for forced, rules in (
        ("zone-a,zone-b,zone-c", {"disk_room"}),
        ("zone-a,zone-c", set()),
        ("zone-d", {"zones_present"}),
    ):
        aware = {AWARENESS + "attributes": "rack_id,host", AWARENESS + "force.rack_id.values": forced}
        found = check_plan(rule_input(nodes=(*nodes, empty), settings=ClusterSettings(defaults=aware)))
        assert rules_of(found, Severity.BLOCK) & {"disk_room", "zones_present"} == rules, forced
