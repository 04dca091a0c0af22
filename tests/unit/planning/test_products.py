"""Tests for products that bundle their own engine, such as Wazuh and Graylog.

Commands printed for them must not refer to the engine vendor's package or systemd unit.
"""

import re
from dataclasses import replace

import pytest

from shardlift.engine import calls, parsers
from shardlift.engine_logs.failure_cause import find_rejected_jvm_option
from shardlift.model import EngineKind, Policy, StepStatus, SubStep, TaskStatus, Version
from shardlift.planning.advice.manual_upgrade import (
    build_upgrade_command,
    describe_manual_restart,
    describe_manual_upgrade,
    describe_required_repository,
)
from shardlift.polling.monitor import ClusterReading
from tests.support.clusters.observations import NEW, make_observed_node
from tests.support.clusters.recorded_responses import apply_call_filter
from tests.support.clusters.samples import START
from tests.support.clusters.summaries import (
    GREEN,
    ONE,
    THREE,
    TWO,
    make_cluster_state,
    replace_task_step,
    summarize_sample_task,
)
from tests.support.planning.installations import (
    CUSTOM_INSTALL,
    STANDARD_INSTALL,
    list_suggested_commands,
    make_installed_nodes,
)

WAZUH = {"installed_as": "rpm", "home": "/usr/share/wazuh-indexer"}
DATA_NODE = {"installed_as": "tar", "home": "/usr/share/graylog-datanode/dist/opensearch-2.19.4-linux-x64"}
VENDORS = re.compile(r"systemctl \w+ opensearch|apt-get|dnf|package repository|/etc/opensearch|--unit opensearch")
REBOOT = Policy(reboot=True)


def test_node_home_and_build_flavor_are_parsed() -> None:
    state = {"nodes": {"id": {"name": "a", "ephemeral_id": "e", "transport_address": "127.0.0.1:9300"}}}
    node_info = {
        "version": "7.10.2",
        "build_flavor": "oss",
        "settings": {"path": {"home": "/opt/search", "logs": "/logs"}},
    }
    (node,) = parsers.parse_members(state, apply_call_filter(calls.NODES, {"nodes": {"id": node_info}}))
    assert (node.home, node.flavor) == ("/opt/search", "oss")


@pytest.mark.parametrize(
    ("place", "upgraded", "unit"),
    [
        (WAZUH, "wazuh-indexer", True),
        (DATA_NODE, "graylog-datanode", True),
        (CUSTOM_INSTALL, "/opt/acme/search", False),
    ],
)
def test_instructions_for_bundled_engine_omit_vendor_package(place: dict[str, str], upgraded: str, unit: bool) -> None:
    node = make_observed_node(ONE, **place)
    texts = (
        describe_manual_upgrade(node, NEW),
        describe_manual_restart(node, Policy()),
        describe_manual_restart(node, REBOOT),
    )
    assert (build_upgrade_command(node, NEW), describe_required_repository(node, NEW)) == (None, "")
    assert not VENDORS.search(" ".join(texts))
    assert upgraded in texts[0]
    assert (f"`sudo systemctl restart {upgraded}`" in texts[1]) == unit


@pytest.mark.parametrize("home", ["/usr/share/opensearch", "/usr/share/opensearch/", ""])
def test_vendor_package_gets_standard_commands(home: str) -> None:
    node = make_observed_node(ONE, installed_as="deb", home=home)
    assert f"opensearch={NEW.version}" in str(build_upgrade_command(node, NEW))
    assert re.findall(r"`(.*?)`", describe_manual_restart(node, Policy())) == ["sudo systemctl restart opensearch"]


def test_elasticsearch_oss_package_is_used_up_to_7_10(wording) -> None:
    es = EngineKind.ELASTICSEARCH
    node = make_observed_node(
        ONE, "6.8.23", engine=es, installed_as="deb", flavor="oss", home="/usr/share/elasticsearch"
    )
    last, later = (replace(NEW, engine=es, version=Version.parse(version)) for version in ("7.10.2", "7.17.29"))
    line = str(build_upgrade_command(node, last))
    assert set(re.findall(r"(?:hold|packages|only|confold) (elastic[\w-]*)", line)) == {"elasticsearch-oss"}
    assert line.endswith("systemctl start elasticsearch.service'")
    assert build_upgrade_command(node, later) is None
    instructions = describe_manual_upgrade(node, later)
    assert "elasticsearch-oss" in instructions
    assert instructions == wording


@pytest.mark.parametrize(
    ("place", "unit"), [(WAZUH, "wazuh-indexer"), (DATA_NODE, "graylog-datanode"), (STANDARD_INSTALL, "opensearch")]
)
def test_web_ui_shows_systemd_unit_of_down_node(place: dict[str, str], unit: str) -> None:
    expected = [
        "shardlift diagnose --here",
        f"sudo journalctl --unit {unit} --since '1 hour ago'",
        f"sudo systemctl start {unit}",
    ]
    assert list_suggested_commands(ClusterReading(START, GREEN, make_installed_nodes(place, ONE, TWO))) == expected
    assert (
        list_suggested_commands(
            ClusterReading(START, since=START, last_known_nodes=make_installed_nodes(place, ONE, TWO, THREE))
        )
        == expected
    )


def test_web_ui_uses_detected_unit_instead_of_guessing() -> None:
    _, log_command = list_suggested_commands(
        ClusterReading(START, GREEN, make_installed_nodes(CUSTOM_INSTALL, ONE, TWO))
    )
    assert log_command.startswith("sudo journalctl --unit '*search*'")
    commands = list_suggested_commands(
        ClusterReading(START, GREEN, make_installed_nodes(STANDARD_INSTALL, ONE, TWO)),
        units={ONE: "a.service", THREE: "c.service"},
    )
    assert commands[-1] == "sudo systemctl start c.service"


@pytest.mark.parametrize(
    ("place", "file"),
    [
        (WAZUH, "/etc/wazuh-indexer/jvm.options"),
        (STANDARD_INSTALL, "/etc/opensearch/jvm.options"),
        (CUSTOM_INSTALL, ""),
    ],
)
def test_jvm_option_hint_uses_package_config_directory(place: dict[str, str], file: str) -> None:
    state = make_cluster_state(int(SubStep.NODE_START), status=TaskStatus.FAILED)
    state = replace(
        state,
        cluster=replace(state.cluster, driver="ssh"),
        reading=ClusterReading(START, GREEN, make_installed_nodes(place, TWO, THREE)),
    )
    cause = "Unrecognized VM option 'UseConcMarkSweepGC'"
    failed = replace_task_step(
        state,
        SubStep.NODE_START,
        status=StepStatus.FAILED,
        desc=cause,
        evidence={"error": cause, "jvm_option": find_rejected_jvm_option(cause)},
    )
    assert summarize_sample_task(failed).steps[0].command == (
        file and f"sudo grep -rn -e UseConcMarkSweepGC {file} {file}.d/"
    )
