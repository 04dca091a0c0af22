"""Lookup of the index templates that apply to an index or data stream."""

from shardlift.model.cluster_objects import Body, ClusterObjects, ObjectKind
from shardlift.planning.restore.patterns import PatternIndex


class Templates:
    """The composable and legacy templates of a cluster. Create it once for many lookups."""

    def __init__(self, objects: ClusterObjects) -> None:
        self._composable = [*objects.get_definitions(ObjectKind.INDEX_TEMPLATE).items()]
        self._legacy = [*objects.get_definitions(ObjectKind.LEGACY_TEMPLATE).items()]
        self._composable_patterns = PatternIndex(body["index_patterns"] for _, body in self._composable)
        self._legacy_patterns = PatternIndex(body["index_patterns"] for _, body in self._legacy)

    def find_for_index(self, index: str) -> list[tuple[ObjectKind, str]]:
        """Return the templates that apply to an index with this name.

        This is the best matching composable template, if there is one. Otherwise it is all matching legacy templates,
        which the engine merges.
        """
        if name := self._find_best_match(index)[0]:
            return [(ObjectKind.INDEX_TEMPLATE, name)]
        return [(ObjectKind.LEGACY_TEMPLATE, self._legacy[at][0]) for at in self._legacy_patterns.find(index)]

    def find_for_stream(self, stream: str) -> str | None:
        """Return the index template with which a data stream of this name can roll over."""
        name, body = self._find_best_match(stream)
        return name if "data_stream" in body else None

    def _find_best_match(self, name: str) -> tuple[str, Body]:
        matching = (self._composable[at] for at in self._composable_patterns.find(name))
        return max(matching, key=lambda template: template[1].get("priority", 0), default=("", {}))
