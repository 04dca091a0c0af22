"""The defaults that tools/engine_defaults.py has recorded from real nodes, and their comparison with the review."""

import json
from collections.abc import Iterator, Mapping
from itertools import pairwise
from pathlib import Path

from shardlift.comparison.defaults import diff_defaults
from shardlift.model.defaults import ChangedDefault
from shardlift.releases.changed_defaults import DEFAULTS_FILE, ReviewedDefault, SettingPlace, load_reviewed_defaults
from shardlift.releases.data import load_toml_tables
from tests.support.removed_settings import parse_release

Recording = Mapping[str, Mapping[str, str]]

_FILE = Path(__file__).parents[1] / "data" / "defaults.json"
_FORK = "elasticsearch:7.10.2"


def load_recording() -> dict[str, Mapping[str, str]]:
    """Return the defaults of each release, in upgrade order."""
    recording: dict[str, Mapping[str, str]] = {}
    values: dict[str, str] = {}
    for release, changes in json.loads(_FILE.read_text()).items():
        values = {key: value for key, value in (values | changes).items() if value is not None}
        recording[release] = values
    return recording


def save_recording(recording: Recording) -> None:
    """Store each release as its changes to the preceding one, with null for a setting that it lacks."""
    changes = {}
    previous: Mapping[str, str] = {}
    for release in sorted(recording, key=parse_release):
        values = recording[release]
        keys = sorted(values.keys() | previous.keys())
        changes[release] = {key: values.get(key) for key in keys if values.get(key) != previous.get(key)}
        previous = values
    _FILE.write_text(json.dumps(changes, indent=1) + "\n")


def iter_steps(recording: Recording) -> Iterator[tuple[str, str]]:
    """Yield each pair of consecutive releases. The first OpenSearch release follows the one that it was forked from."""
    for source, target in pairwise(recording):
        yield source if parse_release(source)[0] is parse_release(target)[0] else _FORK, target


def list_reported_defaults() -> list[ReviewedDefault]:
    """Return the reviewed defaults that a node reports, which excludes those of remote clusters."""
    return [entry for entry in load_reviewed_defaults() if entry.place is not SettingPlace.REMOTE]


def list_warnings(source: str, target: str) -> list[ChangedDefault]:
    changes = (entry.find_change(parse_release(source), parse_release(target)) for entry in list_reported_defaults())
    return [change for change in changes if change is not None]


def list_differences_without_warning(recording: Recording) -> set[str]:
    return {
        change.description
        for source, target in iter_steps(recording)
        for change in diff_defaults(recording[source], recording[target])
        if change.setting not in {warning.setting for warning in list_warnings(source, target)}
    }


def load_minor_differences() -> set[str]:
    return {change for table in load_toml_tables(DEFAULTS_FILE, "minor") for change in table["changes"]}
