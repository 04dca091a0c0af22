"""Detection of plugins that a node had before the upgrade and now lacks."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from shardlift.model import Image, PluginSeen
from shardlift.releases.built_in import is_built_in


def missing_plugins(backup: Mapping[str, object], image: Image, present: Iterable[PluginSeen]) -> list[str]:
    """Return the previously installed plugins that are neither installed now nor built into the image.

    `backup`: the evidence of the configuration backup.
    """
    before = backup.get("plugins", [])
    assert isinstance(before, list), "the backup writes a list"
    wanted = {name for one in before if not is_built_in(name := str(one).split(" ", 1)[0], image)}
    return sorted(wanted - {plugin.name for plugin in present})
