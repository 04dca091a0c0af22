"""Defaults that apply to each remote cluster, and advice on how to keep them.

The engine rejects such a setting unless the remote cluster's address is in the same place: the persistent settings, the
transient settings or the configuration file. A node with an invalid file does not start.
"""

import re
from collections.abc import Iterator, Mapping

from shardlift.messages.quoting import request
from shardlift.messages.remedy import Remedy, advise, join_remedies
from shardlift.model import EngineKind, Observation, Readiness
from shardlift.releases.changed_defaults import ReviewedDefault

_ADDRESS = re.compile(r"cluster\.remote\.([\w-]+)\.(?:seeds|proxy_address)")
_FILE = "file"


def find_unset_remote_settings(observation: Observation, entry: ReviewedDefault) -> dict[str, str]:
    """Return the entry's setting for each remote cluster that uses the default, with the place that defines it."""
    persistent, transient = observation.settings.persistent, observation.settings.transient
    files = [host.settings for host in (observation.readiness or Readiness()).hosts]
    unset: dict[str, str] = {}
    for place, settings in (("persistent", persistent), ("transient", transient), *((_FILE, file) for file in files)):
        for name in _iter_remote_clusters(settings):
            setting = entry.setting.replace("*", name)
            is_in_files = bool(files) and all(setting in file for file in files)
            if not (is_in_files or any(setting in layer for layer in (persistent, transient, settings))):
                unset.setdefault(setting, place)
    return unset


def iter_remote_steps(observation: Observation, entry: ReviewedDefault, engine: EngineKind) -> Iterator[str]:
    by_place: dict[str, dict[str, str | None]] = {}
    for setting, place in sorted(find_unset_remote_settings(observation, entry).items()):
        by_place.setdefault(place, {})[setting] = entry.keep
    lines = [f"{setting}: {value}" for setting, value in by_place.pop(_FILE, {}).items()]
    if by_place:
        yield advise("send {}", request("PUT _cluster/settings", body=by_place))
    if lines:
        quoted = join_remedies(", ", ("`" + Remedy(line, [line]) + "`" for line in lines))
        yield advise("add to each {}.yml that defines the remote cluster and lacks the setting: {}", engine, quoted)


def _iter_remote_clusters(settings: Mapping[str, str]) -> Iterator[str]:
    return (match[1] for key, value in settings.items() if value and (match := _ADDRESS.fullmatch(key)))
