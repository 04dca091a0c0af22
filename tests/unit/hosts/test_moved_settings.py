"""Tests for rewriting configuration files when a node moves to a different host."""

import pytest

from shardlift.hosts.configuration.moved_settings import (
    HOSTS_FILE,
    NodeDestination,
    extract_host_names,
    plan_bootstrap_removal,
    rewrite_for_move,
    update_forced_zones,
)
from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.model import ForcedZones

FILE = "elasticsearch.yml"
NAMES = {"10.0.0.1": "10.0.0.9", "es1": "es9", "es1.example.com": "es9.example.com"}
NODE_CONFIG = b"""\
# ours
cluster.name: prod # not 10.0.0.1
network.host: ["_local_", 10.0.0.1]
node:
  name: es1
  attr.rack: b  # the zone
  attr.box: b
discovery.seed_hosts:
  - 10.0.0.1:9300
  - 10.0.0.10
  - es1.example.com
cluster.initial_master_nodes: [es1]
"""
FORCED = ForcedZones(emptied=("a",), filled=("c",), attribute="rack")


def test_move_rewrites_only_addresses_and_zone() -> None:
    assert (
        rewrite_for_move(NODE_CONFIG, FILE, NAMES, NodeDestination("es1", NAMES, "rack", "c")).decode()
        == """\
# ours
cluster.name: prod # not 10.0.0.1
network.host: ["_local_", 10.0.0.9]
node:
  name: es1
  attr.rack: c  # the zone
  attr.box: b
discovery.seed_hosts:
  - 10.0.0.9:9300
  - 10.0.0.10
  - es9.example.com
"""
    )


@pytest.mark.parametrize("name", ["es1", "007", "no", "a: b #c"])
@pytest.mark.parametrize(
    "own", ["", "#node.name: node-1", "node.name: ${HOSTNAME}\n", "node:\n  roles: [data]\n", "node: {name: other}\n"]
)
def test_moved_node_keeps_its_name(own: str, name: str) -> None:
    result = rewrite_for_move(own.encode(), FILE, NAMES, NodeDestination(name, NAMES))
    assert SettingsFile(result, FILE).settings["node.name"].scalars == (name,)
    assert (b'"' in result) == (name != "es1"), "without quotes, YAML would misread the other names"


def test_zone_from_environment_variable_is_replaced() -> None:
    result = rewrite_for_move(
        b"node.name: es1\nnode.attr.rack: ${RACK}\n", FILE, {}, NodeDestination("es1", {}, "rack", "c")
    )
    assert result == b"node.name: es1\nnode.attr.rack: c\n"


def test_other_nodes_update_only_seed_hosts() -> None:
    lines = rewrite_for_move(NODE_CONFIG, FILE, NAMES).decode().splitlines()
    assert [new for new, old in zip(lines, NODE_CONFIG.decode().splitlines(), strict=True) if new != old] == [
        "  - 10.0.0.9:9300",
        "  - es9.example.com",
    ]
    assert rewrite_for_move(b"es1:9300\nes10\n", HOSTS_FILE, NAMES) == b"es9:9300\nes10\n"


def test_host_names_are_extracted_from_settings() -> None:
    assert extract_host_names(NODE_CONFIG, FILE) == {"es1.example.com"}
    assert extract_host_names(b'discovery.seed_hosts: "a:9300, b"', FILE) == {"a", "b"}


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("a,b # ours", "b,c # ours"),
        ('"a, b"', "b,c"),
        ("[a, b]", "[b, c]"),
        ("\n  - a\n  - b", "[b, c]"),
        ("${Z}", "${Z}"),
    ],
)
def test_forced_awareness_zones_are_updated_after_move(before: str, after: str) -> None:
    other = "cluster.routing.allocation.awareness.force.zone.values: a,b\n"
    result = update_forced_zones(f"{FORCED.setting}: {before}\n{other}".encode(), FILE, FORCED, {"b", "c"})
    assert result.decode() == f"{FORCED.setting}: {after}\n{other}"
    assert update_forced_zones(result, FILE, FORCED, {"b", "c"}) == result
    assert update_forced_zones(NODE_CONFIG, FILE, FORCED, {"b", "c"}) == NODE_CONFIG


def test_bootstrap_settings_are_removed_for_empty_node() -> None:
    change = plan_bootstrap_removal(NODE_CONFIG, FILE)
    assert b"initial" not in change.content
    assert change.notes
    assert not plan_bootstrap_removal(change.content, FILE).diff
