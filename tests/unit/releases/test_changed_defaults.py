"""Tests that compare the review of changed defaults with the defaults of real nodes."""

from itertools import combinations
from pathlib import Path

import pytest

from shardlift.images.catalog import ImageCatalog
from shardlift.planning.paths.versions import find_upgrade_problem
from shardlift.releases.changed_defaults import load_last_reviewed_versions, load_reviewed_defaults
from shardlift.releases.removed_settings import find_removed_setting
from tests.support.recorded_defaults import (
    list_differences_without_warning,
    list_reported_defaults,
    list_warnings,
    load_minor_differences,
    load_recording,
)
from tests.support.removed_settings import parse_release

RECORDING = load_recording()
HOPS = [
    (source, target)
    for source, target in combinations(RECORDING, 2)
    if find_upgrade_problem(*parse_release(source), *parse_release(target)) is None
]


def test_defaults_are_recorded_for_each_minor_version_in_catalog(tmp_path: Path) -> None:
    minors = {image.reference.rpartition(".")[0] for image in ImageCatalog(tmp_path).list_images()}
    assert minors <= {release.rpartition(".")[0] for release in RECORDING}, "run tools/engine_defaults.py"
    assert load_last_reviewed_versions() == dict(map(parse_release, RECORDING))


def test_each_recorded_difference_is_reviewed() -> None:
    assert list_differences_without_warning(RECORDING) == load_minor_differences()


@pytest.mark.parametrize(("source", "target"), HOPS)
def test_warnings_have_recorded_values(source: str, target: str) -> None:
    warnings = {change.setting: (change.old, change.new) for change in list_warnings(source, target)}
    assert warnings == {name: (RECORDING[source].get(name), RECORDING[target].get(name)) for name in warnings}


def test_each_warning_applies_to_recorded_hop() -> None:
    warned = {change.setting for hop in HOPS for change in list_warnings(*hop)}
    assert warned == {entry.setting for entry in list_reported_defaults()}


def test_later_releases_support_each_kept_setting() -> None:
    kept = {entry.setting for entry in load_reviewed_defaults() if entry.keep is not None}
    for source, target in HOPS:
        for setting in kept & RECORDING[source].keys():
            assert setting in RECORDING[target], target
            assert find_removed_setting(setting, *parse_release(target)) is None


def test_limits_are_raised_instead_of_disabled() -> None:
    """A release that introduces a limit usually stops treating -1 as unlimited, even if it accepts that value."""
    assert [entry.setting for entry in load_reviewed_defaults() if (entry.keep or "").startswith("-")] == []
