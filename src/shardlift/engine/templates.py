"""Reads the complete definitions of templates from the cluster state, which needs only the monitoring permission."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from shardlift.engine.cluster_objects import STATE, parse_cluster_objects
from shardlift.engine.transport import Json
from shardlift.model.cluster_objects import Body, ObjectKind
from shardlift.model.templates import TemplateDefinition

# An index template can only be stored after its component templates.
_KINDS = (ObjectKind.COMPONENT_TEMPLATE, ObjectKind.INDEX_TEMPLATE, ObjectKind.LEGACY_TEMPLATE)
_FIELDS = "metadata.templates,metadata.index_template,metadata.component_template"
TEMPLATES = replace(STATE, params={"flat_settings": "true", "filter_path": _FIELDS})


def parse_template_definitions(state: Json) -> tuple[TemplateDefinition, ...]:
    objects = parse_cluster_objects(state)
    return tuple(
        _parse_legacy_template(name, body) if kind is ObjectKind.LEGACY_TEMPLATE else _parse_template(kind, name, body)
        for kind in _KINDS
        for name, body in sorted(objects.get_definitions(kind).items())
    )


def _parse_template(kind: ObjectKind, name: str, body: Body) -> TemplateDefinition:
    contents = body.get("template", {})
    settings = dict(_iter_flat_settings(contents.get("settings", {})))
    return TemplateDefinition(kind, name, body, settings, contents.get("mappings", {}))


def _parse_legacy_template(name: str, body: Body) -> TemplateDefinition:
    """Parse a legacy template, whose mappings the cluster state lists by type.

    Elasticsearch 6 omits the aliases there, and allows the type `_default_` beside another one.
    """
    types = body.get("mappings", {})
    mappings = next((types[key] for key in types if key != "_default_"), types.get("_default_", {}))
    is_complete = "aliases" in body and len(types) <= 1
    settings = dict(_iter_flat_settings(body.get("settings", {})))
    return TemplateDefinition(ObjectKind.LEGACY_TEMPLATE, name, body, settings, mappings, is_complete)


def _iter_flat_settings(settings: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield each setting with its full name. Some releases ignore `flat_settings` for composable templates."""
    for key, value in settings.items():
        if isinstance(value, Mapping):
            yield from _iter_flat_settings(value, f"{prefix}{key}.")
        else:
            yield prefix + key, value
