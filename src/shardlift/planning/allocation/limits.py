"""Parsing of the cluster settings that determine a node's shard capacity and zone."""

from collections.abc import Collection, Iterable

from shardlift.model import (
    AWARENESS_ATTRIBUTES,
    DEFAULT_ZONE_ATTRIBUTE,
    ClusterSettings,
    Node,
    ObservedNode,
    get_forced_awareness_key,
    get_low_watermark_headroom,
    is_disk_threshold_enabled,
)

# Node attributes that the engines and their plugins set.
_BUILT_IN_ATTRIBUTES = ("ml.", "xpack.", "transform.", "remote_store.", "shard_indexing_pressure_enabled")
_TIERS = frozenset({"hot", "warm", "cold", "frozen"})


def compute_max_used_bytes(settings: ClusterSettings, total_bytes: int | None) -> int | None:
    """Return the disk usage in bytes at the low watermark, or None if there is no limit or the disk size is unknown."""
    if total_bytes is None or not is_disk_threshold_enabled(settings):
        return None
    free = get_low_watermark_headroom(settings, total_bytes)
    return None if free is None else total_bytes - free


def parse_limit_setting(text: str | None) -> int:
    """Parse an integer limit. Return 0 for no limit, which the engines write as -1."""
    try:
        return max(int(text or "0"), 0)
    except ValueError:
        return 0


def parse_list_setting(text: str | None) -> tuple[str, ...]:
    """Split a comma-separated setting into its values."""
    return tuple(item for item in map(str.strip, (text or "").split(",")) if item)


def select_custom_attributes(node: ObservedNode) -> dict[str, str]:
    """Return the attributes that an operator has set with `node.attr.*`."""
    return {name: value for name, value in node.attributes.items() if not name.startswith(_BUILT_IN_ATTRIBUTES)}


def detect_zone_attribute(
    settings: ClusterSettings, members: Collection[ObservedNode] = (), known: Iterable[Node] = ()
) -> str:
    """Return the name of the node attribute that holds the zone, such as `rack` or `aws_availability_zone`.

    Operators refer to zones by value, so this prefers the attribute whose values match the zones of the stored nodes in
    `known`, even if the cluster settings have changed since. If none matches, the most likely attribute is used.
    """
    zones = {node.name: node.zone for node in known if node.zone}
    stored = [(node.attributes, zones[node.name]) for node in members if node.name in zones]
    names = (
        _guess_zone_attribute(settings, members),
        *sorted({name for attributes, _ in stored for name in attributes}),
    )
    return max(names, key=lambda name: sum(attributes.get(name) == zone for attributes, zone in stored))


def _guess_zone_attribute(settings: ClusterSettings, members: Collection[ObservedNode]) -> str:
    """Guess the name of the node attribute that holds the zone.

    Prefer an awareness attribute, especially one with forced values. If awareness is not configured and the nodes have
    exactly one custom attribute, use that one.
    """
    aware = parse_list_setting(settings.get_effective_value(AWARENESS_ATTRIBUTES))
    if aware and DEFAULT_ZONE_ATTRIBUTE not in aware:
        return next(
            (name for name in aware if settings.get_effective_value(get_forced_awareness_key(name)) is not None),
            aware[0],
        )
    attributes = {pair for node in members for pair in select_custom_attributes(node).items()}
    places = {name for name, _ in attributes} - {name for name, value in attributes if value in _TIERS}
    return places.pop() if len(places) == 1 and not aware else DEFAULT_ZONE_ATTRIBUTE
