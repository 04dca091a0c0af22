"""Which index templates the engine applies to a new index. Source: `MetadataIndexTemplateService`."""

from collections.abc import Iterable
from dataclasses import dataclass

from shardlift.model.cluster_objects import Body, ClusterObjects, ObjectKind
from shardlift.planning.restore.patterns import is_pattern_match


@dataclass(frozen=True, slots=True)
class MatchingTemplate:
    """An index template that applies to a name, with what its component templates add.

    `is_catch_all`: it matches only because it matches every name.
    `settings`, `aliases`: the names of those that it adds.
    """

    name: str
    is_catch_all: bool
    settings: frozenset[str]
    aliases: frozenset[str]
    has_mappings: bool


def find_templates(objects: ClusterObjects, index: str) -> list[MatchingTemplate]:
    """Return the composable template with the highest priority, or else all legacy templates that match."""
    if composable := _select_matching(objects, ObjectKind.INDEX_TEMPLATE, index):
        name = max(composable, key=lambda candidate: composable[candidate].get("priority", 0))
        components = objects.get_definitions(ObjectKind.COMPONENT_TEMPLATE)
        parts = (composable[name], *(components.get(part, {}) for part in composable[name].get("composed_of", ())))
        return [_describe(name, composable[name], index, [part.get("template", {}) for part in parts])]
    legacy = _select_matching(objects, ObjectKind.LEGACY_TEMPLATE, index)
    return [_describe(name, legacy[name], index, [legacy[name]]) for name in sorted(legacy)]


def _select_matching(objects: ClusterObjects, kind: ObjectKind, index: str) -> dict[str, Body]:
    return {name: body for name, body in objects.get_definitions(kind).items() if _list_matching_patterns(body, index)}


def _list_matching_patterns(template: Body, index: str) -> list[str]:
    return [pattern for pattern in template.get("index_patterns", ()) if is_pattern_match(pattern, index)]


def _describe(name: str, template: Body, index: str, parts: list[Body]) -> MatchingTemplate:
    return MatchingTemplate(
        name,
        is_catch_all=not any(pattern.strip("*") for pattern in _list_matching_patterns(template, index)),
        settings=_collect_keys(parts, "settings"),
        aliases=_collect_keys(parts, "aliases"),
        has_mappings=any(part.get("mappings") for part in parts),
    )


def _collect_keys(parts: Iterable[Body], section: str) -> frozenset[str]:
    return frozenset(key for part in parts for key in part.get(section, ()))
