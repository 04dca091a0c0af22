"""Settings changes for a node's move to another host. Preserves all other text and performs no I/O."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass

from shardlift.hosts.configuration.change import Change, decoded, encoded
from shardlift.hosts.configuration.translate import BOOTSTRAP
from shardlift.hosts.configuration.yaml_settings import Edits, Setting, SettingsFile
from shardlift.model import ForcedZones

HOSTS_FILE = "unicast_hosts.txt"  # the engine reads it again while it runs
ATTRIBUTE = "node.attr."
_OWN = re.compile(r"(network|http|transport(\.tcp)?)\.(host|bind_host|publish_host)")
_OTHERS = frozenset({"discovery.seed_hosts", "discovery.zen.ping.unicast.hosts"})
_NAME = "node.name"
_PLAIN = re.compile(r"(?!(y|n|yes|no|on|off|true|false|null)$)[a-z][\w.,-]*", re.IGNORECASE | re.ASCII)
_HOST = re.compile(r"[A-Za-z][A-Za-z0-9.-]*")


@dataclass(frozen=True, slots=True)
class Arrival:
    """A node's addresses and zone on its new host.

    `listens` maps the address and host names in the file to the new ones. `zone`: empty to keep the configured zone.
    `attribute`: the node attribute that contains the zone.
    """

    name: str
    listens: Mapping[str, str]
    attribute: str = ""
    zone: str = ""


def moved_file(own: bytes, file: str, names: Mapping[str, str], arrival: Arrival | None = None) -> bytes:
    """Replace the old host names in a settings file or `HOSTS_FILE` with the new ones.

    Pass `arrival` only for the file of the node that is moving.
    """
    if file == HOSTS_FILE:
        return encoded(with_names(decoded(own), names))

    def changed(setting: Setting, value: str) -> str:
        if setting.name in _OTHERS:
            return with_names(value, names)
        return with_names(value, arrival.listens) if arrival and _OWN.fullmatch(setting.name) else value

    text = SettingsFile(own, file).with_values(changed)
    if arrival is not None:
        # Without an explicit node name, the engine would use the host name.
        zone = {ATTRIBUTE + arrival.attribute: arrival.zone} if arrival.zone else {}
        text = _with_texts(_without_bootstrap(text, file), file, {_NAME: arrival.name, **zone})
    return text.encode()


def with_forced(own: bytes, file: str, forced: ForcedZones, zones: Collection[str]) -> bytes:
    """Update the forced awareness zones, if the file sets them, for data nodes in `zones`."""
    settings = SettingsFile(own, file)
    found = settings.settings.get(forced.setting)
    if found is None or "${" in found.value:
        return own
    was = tuple(word.strip() for part in found.words for word in part.split(",") if word.strip())
    after = forced.after(was, zones)
    if after == was:
        return own
    value = _text(",".join(after)) if found.value[0] not in "[-" else f"[{', '.join(map(_text, after))}]"
    return settings.changed(Edits(values={forced.setting: value})).encode()


def host_names(own: bytes, file: str) -> frozenset[str]:
    """Return the host names in a settings file or `HOSTS_FILE`."""
    if file == HOSTS_FILE:
        words = decoded(own).split()
    else:
        found = (
            one for name, one in SettingsFile(own, file).settings.items() if name in _OTHERS or _OWN.fullmatch(name)
        )
        words = [word.strip() for one in found for part in one.words for word in part.split(",")]
    return frozenset(name for word in words if _HOST.fullmatch(name := word.partition(":")[0]))


def without_bootstrap(own: bytes, file: str) -> Change:
    """Return the change that removes the initial master nodes setting, for a node that starts without data.

    With that setting, the node would form its own cluster if it found no other node.
    """
    text = SettingsFile(own, file).text
    new = _without_bootstrap(text, file)
    note = "Shardlift removes the list of initial masters, because the node rejoins empty"
    return Change.of(file, text, new, (note,) if new != text else ())


def _without_bootstrap(text: str, file: str) -> str:
    settings = SettingsFile(text.encode(), file)
    return settings.changed(Edits(names={name: None for name in settings.settings if name in BOOTSTRAP}))


def _with_texts(text: str, file: str, wanted: Mapping[str, str]) -> str:
    settings, edits = SettingsFile(text.encode(), file), Edits()
    for name, value in wanted.items():
        if name not in settings.settings:
            edits.added[name] = _text(value)
        elif settings.settings[name].words != (value,):
            edits.values[name] = _text(value)
    return settings.changed(edits)


def _text(value: str) -> str:
    """Format a string as a YAML scalar, quoting it if the engine could misinterpret it."""
    return value if _PLAIN.fullmatch(value) else json.dumps(value, ensure_ascii=False)


def with_names(text: str, names: Mapping[str, str]) -> str:
    """Replace host names and addresses in the text, matching whole words only."""
    if not names:
        return text
    words = "|".join(map(re.escape, sorted(names, key=len, reverse=True)))
    return re.sub(rf"(?<![\w.:-])({words})(?![\w.-])", lambda found: names[found[0]], text)
