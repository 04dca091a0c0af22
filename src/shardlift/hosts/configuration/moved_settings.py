"""Settings changes for a node's move to another host. Preserves all other text and performs no I/O."""

import json
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass

from shardlift.hosts.configuration.change import ConfigChange, decode_config, encode_config
from shardlift.hosts.configuration.yaml_settings import Edits, Setting, SettingsFile
from shardlift.model import ForcedZones
from shardlift.model.discovery import BOOTSTRAP, HOSTS_FILE, SEED_HOSTS, get_bootstrap_replacement

ATTRIBUTE = "node.attr."
_ADDRESS_SETTING = re.compile(r"(network|http|transport(\.tcp)?)\.(host|bind_host|publish_host)")
_NAME = "node.name"
_PLAIN = re.compile(r"(?!(y|n|yes|no|on|off|true|false|null)$)[a-z][\w.,-]*", re.IGNORECASE | re.ASCII)
_HOST = re.compile(r"[A-Za-z][A-Za-z0-9.-]*")


@dataclass(frozen=True, slots=True)
class NodeDestination:
    """A node's addresses and zone on its new host.

    `address_map` maps the address and host names in the settings file to the new ones. `attribute` is the name of the
    node attribute that contains the zone. If `zone` is empty, the configured zone is kept.
    """

    name: str
    address_map: Mapping[str, str]
    attribute: str = ""
    zone: str = ""


def rewrite_for_move(
    content: bytes, file: str, names: Mapping[str, str], destination: NodeDestination | None = None
) -> bytes:
    """Replace the old host names in a settings file or `HOSTS_FILE` with the new ones.

    Pass `destination` only for the file of the node that is moving.
    """
    if file == HOSTS_FILE:
        return encode_config(replace_host_names(decode_config(content), names))

    def rewrite_value(setting: Setting, value: str) -> str:
        if setting.name in SEED_HOSTS:
            return replace_host_names(value, names)
        return (
            replace_host_names(value, destination.address_map)
            if destination and _ADDRESS_SETTING.fullmatch(setting.name)
            else value
        )

    text = SettingsFile(content, file).map_values(rewrite_value)
    if destination is not None:
        # Without an explicit node name, the engine would use the host name.
        zone = {ATTRIBUTE + destination.attribute: destination.zone} if destination.zone else {}
        text = _set_string_values(_strip_bootstrap_settings(text, file), file, {_NAME: destination.name, **zone})
    return text.encode()


def update_forced_zones(content: bytes, file: str, forced: ForcedZones, zones: Collection[str]) -> bytes:
    """Return the file's content with an updated list of forced awareness zones.

    `zones` lists the zones that have data nodes after the last move. A file without the setting is returned unchanged.
    """
    settings = SettingsFile(content, file)
    setting = settings.settings.get(forced.setting)
    if setting is None or "${" in setting.value:
        return content
    before = tuple(zone.strip() for part in setting.scalars for zone in part.split(",") if zone.strip())
    after = forced.get_final_zones(before, zones)
    if after == before:
        return content
    value = (
        _quote_yaml_string(",".join(after))
        if setting.value[0] not in "[-"
        else f"[{', '.join(map(_quote_yaml_string, after))}]"
    )
    return settings.apply_edits(Edits(values={forced.setting: value})).encode()


def extract_host_names(content: bytes, file: str) -> frozenset[str]:
    """Return the host names in a settings file or `HOSTS_FILE`."""
    if file == HOSTS_FILE:
        values = decode_config(content).split()
    else:
        host_settings = (
            setting
            for name, setting in SettingsFile(content, file).settings.items()
            if name in SEED_HOSTS or _ADDRESS_SETTING.fullmatch(name)
        )
        values = [value.strip() for setting in host_settings for part in setting.scalars for value in part.split(",")]
    return frozenset(name for value in values if _HOST.fullmatch(name := value.partition(":")[0]))


def plan_bootstrap_removal(content: bytes, file: str, overrides: Collection[str] = ()) -> ConfigChange:
    """Return the change that removes the initial master nodes setting, for a node that starts without data.

    With that setting, the node would form its own cluster if it found no other node. `overrides` are the names of the
    node's settings outside this file.
    """
    text = SettingsFile(content, file).text
    new = _strip_bootstrap_settings(text, file, overrides)
    note = f"{file}: remove the list of initial masters (the node rejoins empty)"
    return ConfigChange.from_texts(file, text, new, (note,) if new != text else ())


def _strip_bootstrap_settings(text: str, file: str, overrides: Collection[str] = ()) -> str:
    settings = SettingsFile(text.encode(), file)
    added = get_bootstrap_replacement({*settings.settings, *({*overrides} - BOOTSTRAP)})
    return settings.apply_edits(
        Edits(names={name: None for name in settings.settings if name in BOOTSTRAP}, added=added)
    )


def _set_string_values(text: str, file: str, wanted: Mapping[str, str]) -> str:
    settings = SettingsFile(text.encode(), file)
    edits = Edits()
    for name, value in wanted.items():
        if name not in settings.settings:
            edits.added[name] = _quote_yaml_string(value)
        elif settings.settings[name].scalars != (value,):
            edits.values[name] = _quote_yaml_string(value)
    return settings.apply_edits(edits)


def _quote_yaml_string(value: str) -> str:
    """Format a string as a YAML scalar, quoting it if the engine could misinterpret it."""
    return value if _PLAIN.fullmatch(value) else json.dumps(value, ensure_ascii=False)


def replace_host_names(text: str, names: Mapping[str, str]) -> str:
    """Replace host names and addresses in the text, matching whole words only."""
    if not names:
        return text
    alternatives = "|".join(map(re.escape, sorted(names, key=len, reverse=True)))
    return re.sub(rf"(?<![\w.:-])({alternatives})(?![\w.-])", lambda match: names[match[0]], text)
