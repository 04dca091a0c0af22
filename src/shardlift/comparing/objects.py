"""The cluster's stored objects, adapted for the sandbox, and the queries that exercise them."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from shardlift.model.cluster_objects import Body, ClusterObjects, ObjectKind, kind_label
from shardlift.model.comparison import Origin, Query
from shardlift.planning.restoring.dependencies import Key, creation_body, flatten, is_internal, references
from shardlift.planning.restoring.patterns import matches

TEMPLATES = (ObjectKind.INDEX_TEMPLATE, ObjectKind.LEGACY_TEMPLATE)
TEST_INDEX = "shardlift-template-"
_POLICIES = (ObjectKind.ILM_POLICY, ObjectKind.ISM_POLICY)  # they might delete or merge the copies
_NEEDS_OTHER_NODES = ("index.routing.allocation.", "index.write.wait_for_active_shards")
_DOC_FIELD = re.compile(r"doc(?:\[['\"]([^'\"]{1,200})['\"]\]|\.(\w{1,200})\.)")


@dataclass(frozen=True, slots=True)
class StoredObjects:
    cluster: ClusterObjects

    def of_application(self, *kinds: ObjectKind) -> Iterator[Key]:
        """Yield the application's objects in creation order, skipping those that the engine manages itself."""
        for kind in kinds or (one for one in ObjectKind if one not in _POLICIES):
            for name, body in sorted(self.cluster.of_kind(kind).items()):
                meta = body.get("_meta") or {}
                if not is_internal(name, body) and (meta.get("managed") is not True or "managed_by" in meta):
                    yield kind, name

    def with_dependencies(self, keys: Collection[Key]) -> list[Key]:
        """Return the given objects that exist, and all objects that they refer to, recursively."""
        found: dict[Key, None] = {}
        pending = list(keys)
        for key in pending:  # the list grows during iteration
            if key not in found and key[1] in self.cluster.of_kind(key[0]):
                found[key] = None
                pending += [(ObjectKind.COMPONENT_TEMPLATE, one) for one in self.body(key).get("composed_of", ())]
                pending += [] if key[0] in TEMPLATES else [one.key for one in references(self.body(key), "")]
        return list(found)

    def body(self, key: Key) -> Body:
        return self.cluster.of_kind(key[0])[key[1]]

    def label(self, key: Key) -> str:
        """Return the object's type and name, such as `ingest pipeline dates`."""
        is_template = self.body(key).get("script", {}).get("lang") == "mustache"
        return f"{'search template' if is_template else kind_label(key[0])} {key[1]}"

    def sandbox_body(self, key: Key) -> Body:
        """Build the request body that creates the object in the sandbox.

        A template matches only its test index there, so that it conflicts with no other template or copied index.
        """
        body = dict(creation_body(key[0], self.body(key), typeless=True))
        if key[0] is ObjectKind.LEGACY_TEMPLATE:  # the engine merges all legacy templates that match an index
            merged = [
                _test_index((key[0], name))
                for name, other in self.cluster.of_kind(key[0]).items()
                if any(matches(pattern, other["index_patterns"][0]) for pattern in body["index_patterns"])
            ]
            return {**_for_single_node(body), "index_patterns": merged}
        if "template" in body:
            body["template"] = _for_single_node(body["template"])
        return body | ({"index_patterns": [_test_index(key)]} if key[0] in TEMPLATES else {})

    def link(self, query: Query) -> Query:
        """Return a copy of the query, annotated with the stored objects that it uses."""
        keys = [(ObjectKind.SEARCH_PIPELINE, query.params.get("search_pipeline", ""))]
        if query.simulates:
            keys.append((ObjectKind.INGEST_PIPELINE, query.endpoint[2]))
        else:
            keys += [one.key for one in references(query.body, "")]
            keys.append((ObjectKind.STORED_SCRIPT, str(query.body.get("id"))))
        used = self.with_dependencies(keys)
        scripts = " ".join(str(self.body(key).get("script", {}).get("source", "")) for key in used)
        return replace(query, objects=(*query.objects, *map(self.label, used)), scripts=scripts)

    def index_setting(self, index: str, name: str) -> str:
        found = self.cluster.indices[index].settings.get(name, "") if index in self.cluster.indices else ""
        return "" if found == "_none" else found

    def template_query(self, key: Key) -> Query:
        endpoint = ("_data_stream",) * ("data_stream" in self.body(key)) + (_test_index(key),)
        label = self.label(key)
        return Query(Origin.MADE, (), {}, endpoint, label=f"the {label}", objects=(label,), creates_index=True)

    def script_query(self, key: Key, fields: Mapping[str, Collection[str]]) -> Query | None:
        """Build a search that runs a stored script on an index that has the fields it reads.

        `fields` maps each index to its field names.
        """
        script = self.body(key)["script"]
        read = sorted({quoted or plain for quoted, plain in _DOC_FIELD.findall(script["source"])})
        index = next((name for name, has in fields.items() if all(one in has for one in read)), None)
        if script["lang"] == "mustache" or not read or index is None:
            return None
        body = {
            "query": {"bool": {"filter": [{"exists": {"field": one}} for one in read]}},
            "script_fields": {"result": {"script": {"id": key[1]}}},
        }
        return self.link(Query(Origin.MADE, (index,), body, label=f"the {self.label(key)}"))

    def search_pipeline_query(self, key: Key, indices: Collection[str]) -> Query:
        """Build a search of an index that uses the pipeline by default, or of all indices if there is none."""
        users = [one for one in indices if self.index_setting(one, "index.search.default_pipeline") == key[1]]
        body: dict[str, Any] = {"query": {"match_all": {}}}
        query = Query(Origin.MADE, tuple(users[:1] or indices), body, params={"search_pipeline": key[1]})
        return self.link(replace(query, label=f"the {self.label(key)}"))


def _test_index(key: Key) -> str:
    return TEST_INDEX + hashlib.sha256(json.dumps(key).encode()).hexdigest()[:12]


def _for_single_node(template: Body) -> Body:
    settings = flatten(template.get("settings", {}))
    return {**template, "settings": {key: one for key, one in settings if not key.startswith(_NEEDS_OTHER_NODES)}}
