"""Tests for supported upgrade hops and index compatibility between versions."""

import pytest

from shardlift.model import EngineKind, Version
from shardlift.planning.paths.versions import (
    find_index_incompatibility,
    find_index_version_problem,
    find_upgrade_problem,
)
from shardlift.simulator.builder import make_sim_image
from tests.support.clusters.observations import make_observed_index

ES, OS = EngineKind.ELASTICSEARCH, EngineKind.OPENSEARCH


@pytest.mark.parametrize(
    ("source", "target", "allowed"),
    [
        ((ES, "6.8.23"), (ES, "7.10.2"), True),
        ((ES, "6.7.0"), (ES, "7.10.2"), False),
        ((ES, "6.8.23"), (ES, "7.0.1"), False),
        ((ES, "7.0.0"), (ES, "7.0.1"), True),
        ((ES, "7.0.1"), (OS, "1.3.20"), False),
        ((ES, "7.17.28"), (ES, "8.19.0"), True),
        ((ES, "7.10.2"), (ES, "8.19.0"), False),
        ((ES, "8.17.0"), (ES, "9.0.0"), False),
        ((ES, "8.19.0"), (ES, "9.0.0"), False),
        ((ES, "8.19.5"), (ES, "9.0.8"), False),  # 9.0 lacks a node feature of 8.19
        ((ES, "8.18.8"), (ES, "9.0.8"), True),  # released on the same day
        ((ES, "8.18.0"), (ES, "9.0.0"), True),  # same, although built two days apart
        ((ES, "9.1.10"), (ES, "9.2.0"), False),
        ((ES, "8.18.8"), (ES, "8.19.0"), False),
        ((ES, "8.19.18"), (ES, "9.2.8"), False),  # later than 8.19.14, whose release date is known
        ((ES, "8.19.21"), (ES, "9.5.3"), True),
        ((ES, "8.19.99"), (ES, "9.9.0"), True),  # newer than all known releases
        ((ES, "9.0.0"), (ES, "9.0.0"), True),
        ((ES, "8.18.0"), (ES, "9.1.10"), False),
        ((ES, "8.19.0"), (ES, "9.1.10"), True),
        ((ES, "8.19.10"), (ES, "9.2.4"), True),
        ((ES, "8.19.21"), (ES, "9.2.8"), False),
        ((ES, "9.0.0"), (ES, "9.2.4"), True),
        ((ES, "7.17.29"), (ES, "9.2.4"), False),
        ((ES, "9.2.4"), (ES, "10.0.0"), False),
        ((ES, "7.10.2"), (OS, "1.3.20"), True),
        ((ES, "7.17.28"), (OS, "1.3.20"), False),
        ((OS, "1.3.20"), (OS, "2.19.4"), True),
        ((OS, "2.19.4"), (OS, "3.4.0"), True),
        ((OS, "2.18.0"), (OS, "3.4.0"), False),
        ((OS, "1.3.20"), (OS, "3.4.0"), False),
        ((OS, "2.19.4"), (OS, "1.3.20"), False),
        ((OS, "2.19.4"), (OS, "2.19.5"), True),
        ((OS, "3.4.0"), (OS, "3.3.2"), False),
        ((OS, "2.19.4"), (ES, "8.19.0"), False),
        ((OS, "3.4.0"), (OS, "9.0.0"), False),
    ],
)
def test_only_supported_version_hops_are_allowed(
    source: tuple[EngineKind, str], target: tuple[EngineKind, str], allowed: bool
) -> None:
    reason = find_upgrade_problem(source[0], Version.parse(source[1]), target[0], Version.parse(target[1]))
    assert (reason is None) is allowed
    assert allowed or reason


@pytest.mark.parametrize(
    ("created", "target", "opens"),
    [
        ((ES, "6.8.23"), (OS, "1.3.20"), True),
        ((ES, "6.8.23"), (OS, "2.19.4"), False),
        ((ES, "7.10.2"), (OS, "2.19.4"), True),
        ((ES, "7.10.2"), (OS, "3.4.0"), False),
        ((OS, "1.3.20"), (OS, "3.4.0"), False),
        ((OS, "2.4.0"), (OS, "3.4.0"), True),
        ((ES, "5.6.0"), (ES, "7.10.2"), False),
    ],
)
def test_index_compatibility_depends_on_creation_version(
    created: tuple[EngineKind, str], target: tuple[EngineKind, str], opens: bool
) -> None:
    reason = find_index_version_problem(target[0], created[0], Version.parse(created[1]), Version.parse(target[1]))
    assert (reason is None) is opens


@pytest.mark.parametrize(
    ("created", "target", "settings", "opens"),
    [
        ("7.17.28", "9.2.4", {}, False),
        ("7.17.28", "9.2.4", {"index.blocks.write": "true"}, False),  # block set on 7.x; shards not verified
        ("7.17.28", "9.2.4", {"index.verified_read_only": "true"}, False),  # the block was removed
        ("7.17.28", "9.2.4", {"index.blocks.write": "true", "index.verified_read_only": "true"}, True),
        ("7.17.28", "9.2.4", {"index.blocks.read_only": "true", "index.verified_read_only": "true"}, True),
        ("7.17.28", "9.2.4", {"index.blocks.write": "true", "index.store.type": "snapshot"}, True),
        ("7.17.28", "9.2.4", {"index.verified_before_close": "true"}, False),  # the index was reopened
        ("7.17.28", "8.19.0", {}, True),
        ("6.8.23", "9.2.4", {"index.blocks.write": "true", "index.verified_read_only": "true"}, False),
    ],
)
def test_elasticsearch_9_opens_7x_indices_only_if_read_only(
    created: str, target: str, settings: dict[str, str], opens: bool
) -> None:
    old = make_observed_index(created_by=ES, created_on=Version.parse(created), settings=settings)
    assert (find_index_incompatibility(make_sim_image(target, ES), old) is None) is opens


@pytest.mark.parametrize("key", ["index.frozen", "index.xpack.ccr.following_index"])
def test_elasticsearch_9_rejects_frozen_and_follower_7x_indices(key: str) -> None:
    settings = {"index.blocks.write": "true", "index.verified_read_only": "true", key: "true"}
    old = make_observed_index(created_by=ES, created_on=Version(7, 17, 28), settings=settings)
    assert find_index_incompatibility(make_sim_image("9.2.4", ES), old)


def test_elasticsearch_9_accepts_closed_7x_indices() -> None:
    settings = {"index.verified_before_close": "true"}
    old = make_observed_index(created_by=ES, created_on=Version(7, 17, 28), settings=settings, closed=True)
    assert find_index_incompatibility(make_sim_image("9.2.4", ES), old) is None
