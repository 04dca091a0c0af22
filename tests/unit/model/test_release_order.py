"""Tests for the order of versions that are stored without their engine."""

from shardlift.model import Version
from shardlift.model.release_order import get_engine_of_version
from shardlift.planning.paths import versions


def test_version_identifies_the_engine_of_every_supported_target() -> None:
    """If this fails for a new major, snapshots, upgrade periods and plans must first store their engine."""
    targets = [(engine, Version(major, 0, 0)) for engine, major, *_ in versions._SOURCES]
    assert [(get_engine_of_version(version), version) for _, version in targets] == targets
