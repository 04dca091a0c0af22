"""The cluster's stored objects, adapted for the sandbox, and the queries that exercise them."""

import hashlib
import json
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from shardlift.model.cluster_objects import (
    LIFECYCLE_POLICIES,
    SNAPSHOT_POLICIES,
    Body,
    ClusterObjects,
    ObjectKind,
    format_object_kind,
)
from shardlift.model.comparison import Origin, Query
from shardlift.planning.restore.dependencies import (
    Key,
    build_creation_body,
    flatten_dict,
    is_internal_object,
    iter_object_references,
)
from shardlift.planning.restore.patterns import is_pattern_match

TEMPLATES = (ObjectKind.INDEX_TEMPLATE, ObjectKind.LEGACY_TEMPLATE)
TEST_INDEX = "shardlift-template-"
_POLICIES = (*LIFECYCLE_POLICIES, *SNAPSHOT_POLICIES)  # they might delete or merge the copies, or delete snapshots
_NEEDS_OTHER_NODES = ("index.routing.allocation.", "index.write.wait_for_active_shards")
_DOC_FIELD = re.compile(r"doc(?:\[['\"]([^'\"]{1,200})['\"]\]|\.(\w{1,200})\.)")


@dataclass(frozen=True, slots=True)
class StoredObjects:
    cluster: ClusterObjects

    def iter_application_objects(self, *kinds: ObjectKind) -> Iterator[Key]:
        """Yield the application's objects in creation order, skipping those that the engine manages itself."""
        for kind in kinds or (candidate for candidate in ObjectKind if candidate not in _POLICIES):
            for name, body in sorted(self.cluster.get_definitions(kind).items()):
                meta = body.get("_meta") or {}
                if not is_internal_object(name, body) and (meta.get("managed") is not True or "managed_by" in meta):
                    yield kind, name

    def resolve_dependencies(self, keys: Collection[Key]) -> list[Key]:
        """Return the given objects that exist, and all objects that they refer to, recursively."""
        resolved: dict[Key, None] = {}
        pending = list(keys)
        for key in pending:  # the list grows during iteration
            if key not in resolved and key[1] in self.cluster.get_definitions(key[0]):
                resolved[key] = None
                pending += [(ObjectKind.COMPONENT_TEMPLATE, name) for name in self.get_body(key).get("composed_of", ())]
                pending += (
                    []
                    if key[0] in TEMPLATES
                    else [reference.key for reference in iter_object_references(self.get_body(key), "")]
                )
        return list(resolved)

    def get_body(self, key: Key) -> Body:
        return self.cluster.get_definitions(key[0])[key[1]]

    def format_label(self, key: Key) -> str:
        """Return the object's type and name, such as `ingest pipeline dates`."""
        is_template = self.get_body(key).get("script", {}).get("lang") == "mustache"
        return f"{'search template' if is_template else format_object_kind(key[0])} {key[1]}"

    def build_sandbox_body(self, key: Key) -> Body:
        """Build the request body that creates the object in the sandbox.

        A template's index patterns are narrowed to its test index, to avoid conflicts with other templates and with the
        copied indices. Legacy templates get distinct orders, because the engine merges those with equal ones in an
        arbitrary sequence.
        """
        body = dict(build_creation_body(key[0], self.get_body(key), typeless=True))
        if key[0] is ObjectKind.LEGACY_TEMPLATE:  # the engine merges all legacy templates that match an index
            legacy = self.cluster.get_definitions(key[0])
            order = sum((x.get("order", 0), name) < (body.get("order", 0), key[1]) for name, x in legacy.items())
            merged = [
                _make_test_index_name((key[0], name))
                for name, other in legacy.items()
                if any(is_pattern_match(pattern, other["index_patterns"][0]) for pattern in body["index_patterns"])
            ]
            return {**_adapt_to_single_node(body), "index_patterns": merged, "order": order}
        if "template" in body:
            body["template"] = _adapt_to_single_node(body["template"])
        return body | ({"index_patterns": [_make_test_index_name(key)]} if key[0] in TEMPLATES else {})

    def attach_objects(self, query: Query) -> Query:
        """Return a copy of the query, annotated with the stored objects that it uses."""
        keys = [(ObjectKind.SEARCH_PIPELINE, query.params.get("search_pipeline", ""))]
        if query.is_pipeline_simulation:
            keys.append((ObjectKind.INGEST_PIPELINE, query.endpoint[2]))
        else:
            keys += [reference.key for reference in iter_object_references(query.body, "")]
            keys.append((ObjectKind.STORED_SCRIPT, str(query.body.get("id"))))
        used = self.resolve_dependencies(keys)
        scripts = " ".join(str(self.get_body(key).get("script", {}).get("source", "")) for key in used)
        return replace(query, objects=(*query.objects, *map(self.format_label, used)), scripts=scripts)

    def get_index_setting(self, index: str, name: str) -> str:
        value = self.cluster.indices[index].settings.get(name, "") if index in self.cluster.indices else ""
        return "" if value in {None, "_none"} else value

    def build_template_query(self, key: Key) -> Query:
        endpoint = ("_data_stream",) * ("data_stream" in self.get_body(key)) + (_make_test_index_name(key),)
        label = self.format_label(key)
        query = Query(Origin.MADE, (), {}, endpoint, label=f"the {label}", objects=(label,), creates_index=True)
        bodies = map(self.get_body, self.resolve_dependencies([key]))
        names = (name for body in bodies for name, _ in flatten_dict(body.get("template", body).get("settings", {})))
        return replace(query, template_settings=frozenset(f"index.{name.removeprefix('index.')}" for name in names))

    def build_script_query(self, key: Key, fields: Mapping[str, Collection[str]]) -> Query | None:
        """Build a search that runs a stored script.

        The search targets an index that has every field the script reads. `fields` maps each index to its field names.
        """
        script = self.get_body(key)["script"]
        read = sorted({quoted or plain for quoted, plain in _DOC_FIELD.findall(script["source"])})
        index = next((name for name, has in fields.items() if all(field in has for field in read)), None)
        if script["lang"] == "mustache" or not read or index is None:
            return None
        body = {
            "query": {"bool": {"filter": [{"exists": {"field": field}} for field in read]}},
            "script_fields": {"result": {"script": {"id": key[1]}}},
        }
        return self.attach_objects(Query(Origin.MADE, (index,), body, label=f"the {self.format_label(key)}"))

    def build_search_pipeline_query(self, key: Key, indices: Collection[str]) -> Query:
        """Build a search of an index that uses the pipeline by default, or of all indices if there is none."""
        users = [index for index in indices if self.get_index_setting(index, "index.search.default_pipeline") == key[1]]
        body: dict[str, Any] = {"query": {"match_all": {}}}
        query = Query(Origin.MADE, tuple(users[:1] or indices), body, params={"search_pipeline": key[1]})
        return self.attach_objects(replace(query, label=f"the {self.format_label(key)}"))


def _make_test_index_name(key: Key) -> str:
    return TEST_INDEX + hashlib.sha256(json.dumps(key).encode()).hexdigest()[:12]


def _adapt_to_single_node(template: Body) -> Body:
    settings = flatten_dict(template.get("settings", {}))
    return {**template, "settings": {key: value for key, value in settings if not key.startswith(_NEEDS_OTHER_NODES)}}
