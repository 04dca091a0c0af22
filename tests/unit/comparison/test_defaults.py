"""Tests of the comparison of two sandbox nodes' defaults."""

from collections.abc import Sequence

import pytest

from shardlift.comparison.defaults import diff_defaults, is_comparable, list_changed_defaults
from shardlift.comparison.sandbox.defaults import RequestSender, fetch_changed_defaults
from shardlift.errors import DriverError
from shardlift.model import ClusterSettings
from shardlift.model.comparison import Reply, Request
from shardlift.model.defaults import ChangedDefault
from tests.support.planning.default_settings import make_hop_input
from tests.support.recorded_defaults import load_recording

ES_7, ES_8, ES_9 = (f"elasticsearch:{version}" for version in ("7.17.29", "8.19.21", "9.5.3"))
RECORDING = load_recording()


@pytest.mark.parametrize(
    ("old", "new"),
    [("8kb", "8192b"), ("60s", "1m"), ("2", "2.0"), ("false", "FALSE"), ("a,b", "b,a"), ("-1", "-1b"), ("5%", "5.0%")],
)
def test_notation_is_ignored(old: str, new: str) -> None:
    assert diff_defaults({"a": old}, {"a": new}) == []


@pytest.mark.parametrize(("old", "new"), [("1m", "1mb"), ("1s", "1b"), ("5", "5%"), ("0", "-1"), ("", "a")])
def test_different_values_are_reported(old: str, new: str) -> None:
    assert diff_defaults({"a": old, "removed": "1"}, {"a": new, "added": "1"}) == [ChangedDefault("a", old, new)]


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        ("network.publish_host", "127.0.0.1"),
        ("thread_pool.get.size", "4"),
        ("indexing_pressure.memory.replica.limit", "80530636b"),
        ("index.version.compatibility", "9009000"),
        ("plugin.cache_directory", "/var/lib/sandbox"),
        ("plugin.encryption.masterkey", "zebrafinch"),
        ("plugin.endpoint", "https://user:zebrafinch@example.org"),
    ],
)
def test_host_specific_values_and_secrets_are_excluded(setting: str, value: str) -> None:
    assert not is_comparable(setting, value)


def test_known_effects_come_first_and_explicit_settings_are_omitted() -> None:
    explicit = {"indices.id_field_data.enabled": "true", "cluster.routing.allocation.allow_rebalance": "always"}
    hop = make_hop_input(ES_7, ES_8, settings=ClusterSettings(explicit))
    old, new = {**RECORDING[ES_7], "a.plugin": "1"}, {**RECORDING[ES_8], "a.plugin": "2"}
    changes = list_changed_defaults(old, new, hop.observation, hop.image)
    assert (changes[0].setting, bool(changes[0].effect)) == ("action.destructive_requires_name", True)
    expected = [change.setting for change in diff_defaults(old, new) if change.setting not in explicit]
    assert sorted(change.setting for change in changes) == expected


def test_nodes_take_precedence_over_table() -> None:
    hop = make_hop_input(ES_8, ES_9)
    assert list_changed_defaults(RECORDING[ES_8], RECORDING[ES_8], hop.observation, hop.image) == ()
    (change,) = list_changed_defaults({}, {"index.mapping.array_objects.limit": "7"}, hop.observation, hop.image)
    assert (change.old, change.new) == (None, "7")


async def time_out(requests: Sequence[Request]) -> list[Reply]:
    return [Reply() for _ in requests]


async def exit_engine(_requests: Sequence[Request]) -> list[Reply]:
    raise DriverError("the engine exited", remedy="try again")


@pytest.mark.parametrize("send_all", [time_out, exit_engine])
async def test_unread_defaults_are_unknown(send_all: RequestSender) -> None:
    hop = make_hop_input(ES_7, ES_8)
    assert await fetch_changed_defaults(send_all, RECORDING[ES_7], hop.observation, hop.image) is None
