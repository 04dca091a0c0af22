"""Tests for products that bundle their own engine, such as Wazuh and Graylog.

Commands printed for them must not refer to the engine vendor's package or systemd unit.
"""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from shardlift.engine import calls, parse
from shardlift.model import EngineKind, Policy, StepStatus, SubStep, TaskStatus, Version
from shardlift.planning.advice.by_hand import instruction, new_source, restart_instruction, upgrade_commands
from shardlift.text.log_cause import refused_option
from shardlift.watching.monitor import Reading
from tests.support.clusters.observations import NEW, member
from tests.support.clusters.recorded_responses import asked
from tests.support.clusters.samples import START
from tests.support.clusters.summaries import GREEN, ONE, THREE, TWO, standing, summary, with_row
from tests.support.planning.installations import OTHER, USUAL, commands, nodes

WAZUH = {"installed_as": "rpm", "home": "/usr/share/wazuh-indexer"}
DATA_NODE = {"installed_as": "tar", "home": "/usr/share/graylog-datanode/dist/opensearch-2.19.4-linux-x64"}
VENDORS = re.compile(r"systemctl \w+ opensearch|apt-get|dnf|package repository|/etc/opensearch|--unit opensearch")
REBOOT = Policy(reboot=True)


def test_each_node_tells_its_folder_and_its_flavor() -> None:
    state = {"nodes": {"id": {"name": "a", "ephemeral_id": "e", "transport_address": "127.0.0.1:9300"}}}
    own = {"version": "7.10.2", "build_flavor": "oss", "settings": {"path": {"home": "/opt/search", "logs": "/logs"}}}
    (node,) = parse.members(state, asked(calls.NODES, {"nodes": {"id": own}}))
    assert (node.home, node.flavor) == ("/opt/search", "oss")


@pytest.mark.parametrize(
    ("place", "upgraded", "unit"),
    [(WAZUH, "wazuh-indexer", True), (DATA_NODE, "graylog-datanode", True), (OTHER, "/opt/acme/search", False)],
)
def test_no_text_by_hand_names_the_vendors_package(place: dict[str, str], upgraded: str, unit: bool) -> None:
    node = member(ONE, **place)
    texts = instruction(node, NEW), restart_instruction(node, Policy()), restart_instruction(node, REBOOT)
    assert (upgrade_commands(node, NEW), new_source(node, NEW)) == (None, "")
    assert not VENDORS.search(" ".join(texts))
    assert upgraded in texts[0]
    assert (f"`sudo systemctl restart {upgraded}`" in texts[1]) == unit


@pytest.mark.parametrize("home", ["/usr/share/opensearch", "/usr/share/opensearch/", ""])
def test_the_vendors_package_keeps_its_commands(home: str) -> None:
    node = member(ONE, installed_as="deb", home=home)
    assert f"opensearch={NEW.version}" in str(upgrade_commands(node, NEW))
    assert restart_instruction(node, Policy()) == "run `sudo systemctl restart opensearch`"


def test_elasticsearch_without_x_pack_has_a_package_of_its_own_until_7_10() -> None:
    es = EngineKind.ELASTICSEARCH
    node = member(ONE, "6.8.23", engine=es, installed_as="deb", flavor="oss", home="/usr/share/elasticsearch")
    last, later = (replace(NEW, engine=es, version=Version.parse(one)) for one in ("7.10.2", "7.17.29"))
    line = str(upgrade_commands(node, last))
    assert set(re.findall(r"(?:hold|packages|only|confold) (elastic[\w-]*)", line)) == {"elasticsearch-oss"}
    assert line.endswith("systemctl restart elasticsearch'")
    assert upgrade_commands(node, later) is None
    assert "replace the package elasticsearch-oss" in instruction(node, later)


@pytest.mark.parametrize(
    ("place", "unit"), [(WAZUH, "wazuh-indexer"), (DATA_NODE, "graylog-datanode"), (USUAL, "opensearch")]
)
def test_the_page_names_the_unit_of_a_node_that_is_down(place: dict[str, str], unit: str) -> None:
    expected = [f"sudo journalctl --unit {unit} --since '1 hour ago'", f"sudo systemctl start {unit}"]
    assert commands(Reading(START, GREEN, nodes(place, ONE, TWO))) == expected
    assert commands(Reading(START, since=START, earlier=nodes(place, ONE, TWO, THREE))) == expected


def test_the_page_guesses_no_unit_and_prefers_the_one_that_was_found() -> None:
    (look,) = commands(Reading(START, GREEN, nodes(OTHER, ONE, TWO)))
    assert look.startswith("sudo journalctl --unit '*search*'")
    found = commands(Reading(START, GREEN, nodes(USUAL, ONE, TWO)), units={ONE: "a.service", THREE: "c.service"})
    assert found[1] == "sudo systemctl start c.service"


@pytest.mark.parametrize(
    ("place", "file"), [(WAZUH, "/etc/wazuh-indexer/jvm.options"), (USUAL, "/etc/opensearch/jvm.options"), (OTHER, "")]
)
def test_the_page_looks_for_an_option_of_java_in_the_folder_of_the_package(place: dict[str, str], file: str) -> None:
    one = standing(int(SubStep.NODE_START), status=TaskStatus.FAILED)
    one = replace(one, cluster=replace(one.cluster, driver="ssh"), seen=Reading(START, GREEN, nodes(place, TWO, THREE)))
    cause = "Unrecognized VM option 'UseConcMarkSweepGC'"
    failed = with_row(
        one,
        SubStep.NODE_START,
        status=StepStatus.FAILED,
        desc=cause,
        evidence={"error": cause, "jvm_option": refused_option(cause)},
    )
    assert summary(failed).steps[0].command == (file and f"sudo grep -rn -e UseConcMarkSweepGC {file} {file}.d/")
