"""Tests that printed commands use the units and paths of a host, and spare the other nodes on it."""

from shardlift.model import Severity
from shardlift.model.observation import ServiceLocation
from shardlift.planning.advice.manual_upgrade import build_upgrade_command, describe_manual_upgrade
from shardlift.planning.installations import add_installations
from shardlift.planning.rules.registry import check_plan
from tests.support.clusters.observations import NAMES, NEW, get_rule_ids, make_observed_node, make_rule_input

HOME = "/usr/share/opensearch"
SHARING = tuple(
    make_observed_node(name, address=f"10.0.0.1:930{number}", installed_as="deb", home=HOME)
    for number, name in enumerate(NAMES)
)


def test_rolling_upgrade_without_host_access_is_refused():
    assert get_rule_ids(check_plan(make_rule_input(nodes=SHARING)), Severity.BLOCK) == {"hosts_ready"}


def test_node_that_shares_its_package_gets_no_script():
    assert build_upgrade_command(add_installations(SHARING, {})[0], NEW) is None


def test_instruction_names_the_other_nodes():
    assert NAMES[2] in describe_manual_upgrade(add_installations(SHARING, {})[0], NEW)


def test_script_uses_the_reported_unit_and_configuration():
    service = ServiceLocation("opensearch@a.service", "search", HOME, "/etc/opensearch-a")
    script = build_upgrade_command(add_installations(SHARING[:1], {NAMES[0]: service})[0], NEW)
    assert "systemctl stop opensearch@a.service" in script
    assert "opensearch.service" not in script
    assert "/etc/opensearch/" not in script
