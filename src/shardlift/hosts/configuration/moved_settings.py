"""What changes in the settings of a cluster when a node moves to another host. All other text stays. Pure."""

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
    """The addresses and the zone of a node on its new host.

    `listens` maps the address and the names in the file to the new ones. `zone`: empty if that of the file stays.
    `attribute`: the node attribute that contains the zone.
    """

    name: str
    listens: Mapping[str, str]
    attribute: str = ""
    zone: str = ""


def moved_file(own: bytes, file: str, names: Mapping[str, str], arrival: Arrival | None = None) -> bytes:
    """Return the settings or HOSTS_FILE with the new names of hosts instead of the old ones.

    `arrival`: set if this is the file of the node that moves.
    """
    if file == HOSTS_FILE:
        return encoded(with_names(decoded(own), names))

    def changed(setting: Setting, value: str) -> str:
        if setting.name in _OTHERS:
            return with_names(value, names)
        return with_names(value, arrival.listens) if arrival and _OWN.fullmatch(setting.name) else value

    text = SettingsFile(own, file).with_values(changed)
    if arrival is not None:
        # Without a written name, the engine takes that of its host.
        zone = {ATTRIBUTE + arrival.attribute: arrival.zone} if arrival.zone else {}
        text = _with_texts(_without_bootstrap(text, file), file, {_NAME: arrival.name, **zone})
    return text.encode()


def with_forced(own: bytes, file: str, forced: ForcedZones, zones: Collection[str]) -> bytes:
    """Return the settings with the forced zones that fit data nodes in `zones`, if they have such a list."""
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
    """Return the names of hosts that the settings or HOSTS_FILE have."""
    if file == HOSTS_FILE:
        words = decoded(own).split()
    else:
        found = (
            one for name, one in SettingsFile(own, file).settings.items() if name in _OTHERS or _OWN.fullmatch(name)
        )
        words = [word.strip() for one in found for part in one.words for word in part.split(",")]
    return frozenset(name for word in words if _HOST.fullmatch(name := word.partition(":")[0]))


def without_bootstrap(own: bytes, file: str) -> Change:
    """Return the settings of a node that starts with empty data.

    With the names of the first masters, it would form a cluster of its own if it finds no other node.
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
    """Return YAML that the engine reads as exactly this text."""
    return value if _PLAIN.fullmatch(value) else json.dumps(value, ensure_ascii=False)


def with_names(text: str, names: Mapping[str, str]) -> str:
    """Replace whole names and addresses."""
    if not names:
        return text
    words = "|".join(map(re.escape, sorted(names, key=len, reverse=True)))
    return re.sub(rf"(?<![\w.:-])({words})(?![\w.-])", lambda found: names[found[0]], text)
