"""Tests for preexisting cluster problems that can break an upgrade or an application's next startup."""

from dataclasses import replace

import pytest

from shardlift.model import ClusterSettings, Severity, TaskKind
from shardlift.planning.rules.registry import check_node, check_plan
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import (
    CLUSTER,
    NAMES,
    OLD,
    make_full_restart_input,
    make_observed_index,
    make_observed_node,
    make_shard_copy,
)
from tests.support.remedies.remedy_parser import parse_remedy_options

WARN = Severity.WARN
PER_NODE, PER_CLUSTER = "cluster.max_shards_per_node", "cluster.routing.allocation.total_shards_limit"
FLOOD_BLOCK, READ_ONLY = "index.blocks.read_only_allow_delete", "index.blocks.read_only"
RULES = {"disk_watermarks", "cluster_writable", "shard_limit_room"}


def make_input_with_disks(*free: int | None, version: str = "2.19.4", **more: object) -> RuleInput:
    """Return rule input for a full-cluster restart without replicas.

    `free` lists the free bytes on each node's 1000-byte disk.
    """
    nodes = tuple(
        make_observed_node(name, version, disk_available_bytes=free_bytes)
        for name, free_bytes in zip(NAMES, free, strict=False)
    )
    shards = (make_shard_copy(NAMES[0], primary=True),)
    return make_full_restart_input(len(free), nodes=nodes, shards=shards, rollback_data_problems=None, **more)


def make_input_with_index_block(name: str, block: str, **more: object) -> RuleInput:
    return make_input_with_disks(
        900, indices=(make_observed_index(), make_observed_index(name, settings={block: "true"}, **more))
    )


def make_input_with_settings(
    persistent: dict[str, str], transient: dict[str, str] | None = None, **more: object
) -> RuleInput:
    return make_input_with_disks(900, settings=ClusterSettings(persistent, transient or {}), **more)


# Each case has the rule input, the rule expected to warn, and text expected in its findings.
PROBLEMS = {
    "flood stage": (make_input_with_disks(40), "disk_watermarks", "flood stage"),
    "flood stage on one of two nodes": (make_input_with_disks(40, 900), "disk_watermarks", "flood stage"),
    "high watermark": (make_input_with_disks(80), "disk_watermarks", "high watermark"),
    "high watermark on all nodes": (make_input_with_disks(80, 70), "disk_watermarks", "high watermark"),
    "unknown disk": (make_input_with_disks(None), "disk_watermarks", "no disk usage"),
    "flood-stage block": (make_input_with_index_block("logs", FLOOD_BLOCK), "cluster_writable", FLOOD_BLOCK),
    "read-only Kibana index": (make_input_with_index_block(".kibana_1", READ_ONLY), "cluster_writable", READ_ONLY),
    "no new indices": (
        make_input_with_settings({"cluster.blocks.create_index": "true"}),
        "cluster_writable",
        "create_index",
    ),
    "shard limit reached": (make_input_with_settings({PER_NODE: "2"}), "shard_limit_room", "2 of 2"),
    "cluster limit reached": (make_input_with_settings({PER_CLUSTER: "3"}), "shard_limit_room", "2 of 3"),
    "limit raised until the restart": (
        make_input_with_settings({PER_NODE: "2"}, {PER_NODE: "99"}),
        "shard_limit_room",
        "2 of 2",
    ),
    "no room for a migration": (
        make_input_with_settings({PER_NODE: "9"}, indices=(make_observed_index(), make_observed_index(".kibana_1"))),
        "shard_limit_room",
        "4 of 9",
    ),
}
TRANSIENT_FLOOD = {f"cluster.routing.allocation.disk.watermark.{level}": "950b" for level in ("high", "flood_stage")}
HARMLESS = {
    "low watermark on a single node": make_input_with_disks(120),
    "high watermark that no version enforces": make_input_with_disks(
        80, version="1.3.19", image=replace(OLD, version=replace(OLD.version, minor=5))
    ),
    "flood stage that the restart clears": make_input_with_settings({}, TRANSIENT_FLOOD),
    "block that the restart clears": make_input_with_settings({}, {"cluster.blocks.create_index": "true"}),
    "write block of an old Kibana index": make_input_with_index_block(".kibana_1", "index.blocks.write"),
    "read-only archive": make_input_with_index_block("archive", READ_ONLY),
    "closed index": make_input_with_index_block("logs", FLOOD_BLOCK, closed=True),
    "room for an index": make_input_with_settings({PER_NODE: "4"}),
}


@pytest.mark.parametrize("kind", [TaskKind.UPGRADING, TaskKind.REBOOTING])
@pytest.mark.parametrize("name", PROBLEMS)
def test_existing_problem_warns_but_does_not_block(name: str, kind: TaskKind) -> None:
    inputs, rule, expected = PROBLEMS[name]
    inputs = replace(inputs, kind=kind, selected_nodes=None if kind is TaskKind.UPGRADING else frozenset(NAMES))
    findings = check_plan(inputs)
    assert {
        (finding.rule, finding.severity, expected in str(finding)) for finding in findings if finding.rule in RULES
    } == {(rule, WARN, True)}
    assert {finding.severity for finding in (*findings, *check_node(replace(inputs, node=CLUSTER.nodes[0])))} == {WARN}


@pytest.mark.parametrize("name", HARMLESS)
def test_harmless_condition_does_not_warn(name: str) -> None:
    assert [finding for finding in check_plan(HARMLESS[name]) if finding.rule in RULES] == []


@pytest.mark.parametrize(("limit", "severity"), [("2", WARN), ("1", Severity.BLOCK)])
def test_remedy_makes_transient_shard_limit_persistent(limit, severity) -> None:
    inputs = make_input_with_settings({PER_NODE: limit}, {PER_NODE: "99"})
    (finding,) = (finding for finding in check_plan(inputs) if finding.rule == "shard_limit_room")
    assert finding.severity is severity
    request = ("PUT", "/_cluster/settings", {"persistent": {PER_NODE: 102}})
    assert parse_remedy_options(finding.remedy)[0].requests == [request]
