"""Detection of plugins that a node had before the upgrade and now lacks."""

from collections.abc import Iterable, Mapping

from shardlift.model import Image, ObservedPlugin
from shardlift.releases.built_in_plugins import is_built_in_plugin


def find_missing_plugins(backup: Mapping[str, object], image: Image, installed: Iterable[ObservedPlugin]) -> list[str]:
    """Return the previously installed plugins that are neither installed now nor built into the image.

    `backup`: the evidence of the configuration backup.
    """
    before = backup.get("plugins", [])
    assert isinstance(before, list), "the backup writes a list"
    wanted = {name for entry in before if not is_built_in_plugin(name := str(entry).split(" ", 1)[0], image)}
    return sorted(wanted - {plugin.name for plugin in installed})
