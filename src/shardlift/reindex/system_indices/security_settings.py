"""Evaluation of the security plugin's node settings, which the REST API hides."""

from collections.abc import Iterable, Iterator, Mapping

from shardlift.model.read_filters import FilterKind, ReadFilter
from shardlift.model.system_indices import DEFAULT_INIT, StartupSettings

_PROTECTED_LISTS = ("system_indices.indices", "protected_indices.indices", "config_index_name")


def find_security_auto_init_evidence(settings: StartupSettings) -> str | None:
    """Return evidence that the node may initialize a missing security index with the users in its files.

    Return None if the node's settings rule this out.
    """
    # Match the last part of the name, which covers the `opendistro_security.` prefix and YAML anchors.
    for source, value in _iter_values(settings, DEFAULT_INIT.rpartition(".")[2]):
        if value != "false":
            return f"it {'depends on a variable' if '$' in value else 'is enabled'} in {source}"
    return settings.unknown_reason or (None if DEFAULT_INIT in settings.options else settings.edit_warning or None)


def is_protected_index(name: str, nodes: Iterable[StartupSettings]) -> bool:
    """Return whether a node's settings list the index as a system index or a protected index."""
    values = (value for node in nodes for key in _PROTECTED_LISTS for _, value in _iter_values(node, key))
    patterns = tuple(pattern for value in values for item in value.split(",") if (pattern := item.strip("[]\"' ")))
    return bool(patterns) and ReadFilter(FilterKind.DOCUMENTS, patterns, "").can_match((name,))


def _iter_values(settings: StartupSettings, suffix: str) -> Iterator[tuple[str, str]]:
    """Yield the source and the value of each effective setting whose name has this suffix."""
    sources: dict[str, Mapping[str, str]] = {"an -E option or an environment variable": settings.options}
    for source, values in settings.files.items():
        sources[source] = {key: value for key, value in values.items() if key not in settings.options}
    for source, values in sources.items():
        yield from ((source, value) for key, value in values.items() if key.endswith(suffix))
