"""Tests that a setting with the value null counts as unset. A shrink leaves its allocation filter that way."""

import pytest

from shardlift.engine import authentication, parsers, readiness, snapshots
from shardlift.engine.cluster_objects import parse_cluster_objects
from shardlift.model import IndexBody, Strategy
from shardlift.planning.reindex.policies import plan_policy_handover
from shardlift.planning.rules.reallocation import copies_can_return
from tests.support.clusters.observations import make_rule_input

SHARDS = {"index.number_of_shards": "1", "index.number_of_replicas": "1", "index.version.created": "136408227"}
SETTINGS = {"set": "None", "unset": None}


def make_state(settings):
    return {"metadata": {"indices": {"books": {"state": "open", "settings": SHARDS | settings}}}}


@pytest.mark.parametrize("attribute", ["_id", "_name"])
def test_allocation_filter_that_a_shrink_has_cleared_blocks_nothing(attribute):
    def list_findings(value):
        indices = parsers.parse_indices(make_state({f"index.routing.allocation.require.{attribute}": value}))
        return list(copies_can_return(make_rule_input(Strategy.IN_PLACE, indices=indices)))

    assert list_findings("missing-node")
    assert list_findings(None) == []


def test_cluster_node_and_template_settings_omit_null():
    nodes = {"nodes": {"id": {"name": "n1", "settings": SETTINGS}}}
    parsed = [
        parsers.parse_cluster_settings({"persistent": SETTINGS, "transient": {}}).persistent,
        parsers.parse_file_settings(nodes),
        readiness.parse_hosts(nodes)[0].settings,
        readiness.parse_templates({"metadata": {"templates": {"logs": {"settings": SETTINGS}}}})[0].settings,
    ]
    assert parsed == [{"set": "None"}] * 4


def test_index_with_null_snapshot_name_is_not_mounted():
    key = "index.store.snapshot.snapshot_name"
    assert snapshots.parse_mounted_indices(make_state({key: "nightly"}))
    assert snapshots.parse_mounted_indices(make_state({key: None})) == ()


def test_null_ldap_option_has_its_default():
    def parse(config):
        backend = {"type": "ldap", "config": {"rolesearch_enabled": False, **config}}
        domains = {
            "authc": {"a": {"authentication_backend": backend}},
            "authz": {"b": {"authorization_backend": backend}},
        }
        return authentication.parse_domains({"config": {"dynamic": domains}})

    assert parse({"userrolename": None}) == parse({}) != parse({"userrolename": "disabled"})


def test_rebuilt_index_keeps_its_age_if_origination_date_is_null():
    date = "index.lifecycle.origination_date"
    old = IndexBody("logs", {"index.lifecycle.name": "logs", "index.creation_date": "1000", date: None})
    objects = parse_cluster_objects({"metadata": {"indices": {"logs": {"settings": old.settings}}}})
    assert plan_policy_handover(old, objects).settings[date] == "1000"
