"""Tests for rewriting configuration files when a node moves to a different host."""

from __future__ import annotations

import pytest

from shardlift.hosts.configuration.moved_settings import (
    HOSTS_FILE,
    Arrival,
    host_names,
    moved_file,
    with_forced,
    without_bootstrap,
)
from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.model import ForcedZones

FILE = "elasticsearch.yml"
NAMES = {"10.0.0.1": "10.0.0.9", "es1": "es9", "es1.example.com": "es9.example.com"}
OWN = b"""\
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


def test_only_addresses_and_the_zone_of_the_node_change() -> None:
    assert (
        moved_file(OWN, FILE, NAMES, Arrival("es1", NAMES, "rack", "c")).decode()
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
def test_a_node_keeps_its_name_however_it_got_it(own: str, name: str) -> None:
    made = moved_file(own.encode(), FILE, NAMES, Arrival(name, NAMES))
    assert SettingsFile(made, FILE).settings["node.name"].words == (name,)
    assert (b'"' in made) == (name != "es1"), "YAML reads the others as something else than this text"


def test_a_zone_from_the_environment_gives_way_to_the_new_one() -> None:
    made = moved_file(b"node.name: es1\nnode.attr.rack: ${RACK}\n", FILE, {}, Arrival("es1", {}, "rack", "c"))
    assert made == b"node.name: es1\nnode.attr.rack: c\n"


def test_the_other_nodes_only_find_it_at_its_new_address() -> None:
    lines = moved_file(OWN, FILE, NAMES).decode().splitlines()
    assert [new for new, old in zip(lines, OWN.decode().splitlines(), strict=True) if new != old] == [
        "  - 10.0.0.9:9300",
        "  - es9.example.com",
    ]
    assert moved_file(b"es1:9300\nes10\n", HOSTS_FILE, NAMES) == b"es9:9300\nes10\n"


def test_the_names_of_hosts_are_found() -> None:
    assert host_names(OWN, FILE) == {"es1.example.com"}
    assert host_names(b'discovery.seed_hosts: "a:9300, b"', FILE) == {"a", "b"}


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
def test_the_forced_zones_of_a_file_follow_the_nodes(before: str, after: str) -> None:
    other = "cluster.routing.allocation.awareness.force.zone.values: a,b\n"
    made = with_forced(f"{FORCED.setting}: {before}\n{other}".encode(), FILE, FORCED, {"b", "c"})
    assert made.decode() == f"{FORCED.setting}: {after}\n{other}"
    assert with_forced(made, FILE, FORCED, {"b", "c"}) == made
    assert with_forced(OWN, FILE, FORCED, {"b", "c"}) == OWN


def test_an_empty_node_must_not_form_a_cluster_of_its_own() -> None:
    change = without_bootstrap(OWN, FILE)
    assert b"initial" not in change.content
    assert change.notes
    assert not without_bootstrap(change.content, FILE).diff
