"""Tests that the SSH driver restarts a third-party package, such as Wazuh's, but never installs the vendor's."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.model import Installed, PluginSeen, TaskKind
from shardlift.model.host_report import PasswordSource
from shardlift.planning.rules.lists import check_plan
from tests.support.clusters.observations import CLUSTER, HOST, NAMES, NEW, OLD, rule_input
from tests.support.fake_hosts.fake_agent import remote

VIRTUAL_TIME = True

NODE = replace(CLUSTER.nodes[0], image_id="opensearch:2.19.4")
WAZUH = replace(
    HOST,
    installed=Installed("deb", "wazuh-indexer", "4.14.2-1", "installed", "2.19.4"),
    home="/usr/share/wazuh-indexer",
)


async def test_no_rehearsal_fetches_the_vendors_package(tmp_path: Path) -> None:
    agent, hosts = remote(tmp_path, inspect=[WAZUH])
    assert (await hosts.inspect([NODE], NEW))[NODE.name].rehearsal is None
    assert [words[0] for words in agent.asked] == ["inspect"]


async def test_no_spare_host_gets_the_vendors_package(tmp_path: Path) -> None:
    _, hosts = remote(tmp_path, installed=[WAZUH.installed])
    with pytest.raises(DriverError, match="is installed from the package wazuh-indexer"):
        await hosts.survey(NODE, "h4")


async def test_after_a_restart_the_version_of_the_package_is_not_taken_for_that_of_the_engine(tmp_path: Path) -> None:
    _, hosts = remote(tmp_path, installed=[WAZUH.installed])
    assert await hosts.current_image(NODE) == NODE.image_id


@pytest.mark.parametrize(
    ("package", "home", "replaced"),
    [("wazuh-indexer", "/usr/share/wazuh-indexer", False), ("opensearch-min", "/usr/share/opensearch", True)],
)
def test_only_a_package_of_the_vendor_gives_way_to_its_usual_one(package: str, home: str, replaced: bool) -> None:
    installed, plugins = replace(WAZUH.installed, package=package), (PluginSeen("analysis-icu", "2.19.4"),)
    host = replace(WAZUH, installed=installed, home=home, extra_plugins=plugins)
    (finding,) = check_plan(rule_input(hosts={NAMES[0]: host}))
    assert (finding.rule, str(finding.severity)) == ("hosts_ready", "block")
    assert ("from the package opensearch" in finding.remedy) == replaced


def test_the_variable_with_the_password_is_that_of_the_engine() -> None:
    host = replace(WAZUH, keystore="password", password=PasswordSource(certain=True))
    asked = rule_input(hosts={NAMES[0]: host}, kind=TaskKind.REBOOTING, image=OLD, chosen=frozenset(NAMES))
    assert [one.evidence for one in check_plan(asked)] == ["OPENSEARCH_KEYSTORE_PASSPHRASE_FILE is not set"]
