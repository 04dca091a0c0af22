"""The complete definition of an index template or component template."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from shardlift.model.cluster_objects import Body, ObjectKind


@dataclass(frozen=True, slots=True)
class TemplateDefinition:
    """A template, with flat `settings` and typeless `mappings`.

    `body`: the template as the engine has reported it.
    `is_complete`: whether a request that is built from these fields loses nothing.
    """

    kind: ObjectKind
    name: str
    body: Body
    settings: Mapping[str, Any]
    mappings: Body
    is_complete: bool = True

    @property
    def path(self) -> str:
        """The REST path, such as `_index_template/logs`."""
        return self.kind.path.format(self.name)

    @property
    def is_managed(self) -> bool:
        """Whether the engine or one of its applications installs the template, and replaces it in an upgrade."""
        patterns = self.body.get("index_patterns") or (self.name,)
        is_internal = all(pattern.startswith(".") for pattern in patterns)
        return is_internal or self.body.get("_meta", {}).get("managed") is True

    def build_request_body(self, settings: Mapping[str, Any], mappings: Body) -> Body:
        """Return the body of the request that stores the template with different settings and mappings."""
        is_legacy = self.kind is ObjectKind.LEGACY_TEMPLATE
        contents = {**(self.body if is_legacy else self.body["template"]), "settings": settings, "mappings": mappings}
        contents = {key: value for key, value in contents.items() if value != {}}
        return contents if is_legacy else {**self.body, "template": contents}
