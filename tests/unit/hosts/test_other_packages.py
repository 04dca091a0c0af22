"""Tests that the SSH driver restarts a third-party package, such as Wazuh's, but never installs the vendor's."""

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.model import InstalledPackage, ObservedPlugin, TaskKind
from shardlift.model.host_report import PasswordSource
from shardlift.planning.rules.registry import check_plan
from tests.support.clusters.observations import CLUSTER, HOST, NAMES, NEW, OLD, make_rule_input
from tests.support.fake_hosts.fake_agent import make_remote_hosts

VIRTUAL_TIME = True

NODE = replace(CLUSTER.nodes[0], image_id="opensearch:2.19.4")
WAZUH = replace(
    HOST,
    installed=InstalledPackage("deb", "wazuh-indexer", "4.14.2-1", "installed", "2.19.4"),
    home="/usr/share/wazuh-indexer",
)


async def test_rehearsal_is_skipped_for_third_party_package(tmp_path: Path) -> None:
    agent, hosts = make_remote_hosts(tmp_path, inspect_host=[WAZUH])
    assert (await hosts.inspect_hosts([NODE], NEW))[NODE.name].rehearsal is None
    assert [args[0] for args in agent.calls] == ["inspect_host", "read_config_file", "find_home_changes"]


async def test_move_to_spare_host_is_rejected_for_third_party_package(tmp_path: Path, wording) -> None:
    _, hosts = make_remote_hosts(tmp_path, fetch_installed_package=[WAZUH.installed])
    with pytest.raises(DriverError) as raised:
        await hosts.inspect_new_host(NODE, "h4")
    assert raised.value.message == wording
    assert "wazuh-indexer" in raised.value.message


async def test_package_version_is_not_mistaken_for_engine_version(tmp_path: Path) -> None:
    _, hosts = make_remote_hosts(tmp_path, fetch_installed_package=[WAZUH.installed])
    assert await hosts.fetch_image_id(NODE) == NODE.image_id


@pytest.mark.parametrize(
    ("package", "home"),
    [
        pytest.param("wazuh-indexer", "/usr/share/wazuh-indexer", id="third-party"),
        pytest.param("opensearch-min", "/usr/share/opensearch", id="vendor"),
    ],
)
def test_standard_package_is_suggested_only_for_vendor_packages(package: str, home: str, wording) -> None:
    installed, plugins = replace(WAZUH.installed, package=package), (ObservedPlugin("analysis-icu", "2.19.4"),)
    host = replace(WAZUH, installed=installed, home=home, extra_plugins=plugins)
    (finding,) = check_plan(make_rule_input(hosts={NAMES[0]: host}))
    assert (finding.rule, str(finding.severity)) == ("hosts_ready", "block")
    assert finding.remedy == wording


def test_keystore_password_variable_is_named_after_engine(wording) -> None:
    host = replace(WAZUH, keystore="password", password=PasswordSource(has_vendor_command=True))
    inputs = make_rule_input(
        hosts={NAMES[0]: host}, kind=TaskKind.REBOOTING, image=OLD, selected_nodes=frozenset(NAMES)
    )
    (finding,) = check_plan(inputs)
    assert finding.evidence == wording
    assert "OPENSEARCH_KEYSTORE_PASSPHRASE_FILE" in finding.evidence
