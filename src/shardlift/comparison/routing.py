"""Routing of application queries to the indices and filtered aliases in the sandbox."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable
from dataclasses import replace
from datetime import datetime
from functools import cache

from shardlift.comparison.application_queries import compute_query_shape_key, make_query_repeatable
from shardlift.comparison.index_selection import IndexCatalog
from shardlift.comparison.stored_objects import StoredObjects
from shardlift.model.cluster_objects import Body
from shardlift.model.comparison import Origin, Query

_ALIASES_PER_SHAPE = 3  # some clusters have one for each tenant


class QueryRouter:
    """Rewrites queries to use the sandbox's indices and aliases.

    `filters` describes the filtered aliases as `{alias: {copied index: filter}}`. A filter of None matches all
    documents.
    """

    def __init__(self, catalog: IndexCatalog, copied: Collection[str], objects: StoredObjects, now: datetime) -> None:
        self._resolve_patterns, self._objects, self._now = cache(catalog.resolve_patterns), objects, now
        self._resolve_to_copies = cache(lambda names: catalog.resolve_to_copied_indices(names, copied))
        members = defaultdict[str, dict[str, Body | None]](dict)
        # A copied index's own definition comes last, so that it overrides that of any index it substitutes for.
        for owner, aliases in sorted(objects.cluster.aliases.items(), key=lambda pair: pair[0] in copied):
            for alias, definition in aliases.items():
                members[alias] |= dict.fromkeys(self._resolve_to_copies((owner,)), (definition or {}).get("filter"))
        self.filters = {alias: filters for alias, filters in sorted(members.items()) if any(filters.values())}

    def route_query(self, query: Query) -> Query | None:
        """Rewrite the query for the sandbox. Return None if the sandbox lacks its indices."""
        if query.is_pipeline_simulation:
            return self._objects.attach_objects(query)
        aliases = tuple(name for name in query.indices if name in self.filters)
        others = tuple(name for name in query.indices if name not in self.filters)
        if not (indices := (*aliases, *(self._resolve_to_copies(others) if others or not aliases else ()))):
            return None
        if self._lacks_named_index(query):
            return None
        routed = replace(query, indices=indices, params={**self._get_default_pipeline_params(query), **query.params})
        linked = self._objects.attach_objects(replace(routed, objects=tuple(map(format_alias_label, aliases))))
        repeatable = make_query_repeatable(linked, self._now)
        volatile = any(
            self._build_filter_query(alias_filter).volatile
            for alias in aliases
            for alias_filter in self.filters[alias].values()
        )
        return replace(repeatable, volatile=repeatable.volatile or volatile)

    def _lacks_named_index(self, query: Query) -> bool:
        """Return whether a request from the operator's file would lose one of the indices that it requires."""
        if query.origin is not Origin.FILE or query.logged or query.params.get("ignore_unavailable") in {"", "true"}:
            return False
        required = (name for name in query.indices if name and "*" not in name and not name.startswith("-"))
        return any(name not in self.filters and not self._resolve_to_copies((name,)) for name in required)

    def choose_aliases(self, queries: Iterable[Query]) -> list[str]:
        """Select the filtered aliases for the sandbox.

        These are the aliases that the queries use, plus a few examples of each distinct filter structure.
        """
        used = {name for query in queries for name in query.indices}
        shapes = Counter[str]()
        chosen = []
        for alias, members in self.filters.items():
            key = compute_query_shape_key(
                replace(self._build_filter_query(next(filter(None, members.values()))), indices=tuple(members))
            )
            shapes[key] += 1
            if alias in used or shapes[key] <= _ALIASES_PER_SHAPE:
                chosen.append(alias)
        return chosen

    def build_alias_actions(self, alias: str) -> list[Body]:
        filters = {
            index: alias_filter and self._build_filter_query(alias_filter).body["query"]
            for index, alias_filter in self.filters[alias].items()
        }
        return [
            {"add": {"index": x, "alias": alias, **({"filter": alias_filter} if alias_filter else {})}}
            for x, alias_filter in filters.items()
        ]

    def _build_filter_query(self, clause: Body | None) -> Query:
        return make_query_repeatable(Query(Origin.MADE, (), {"query": clause}), self._now)

    def _get_default_pipeline_params(self, query: Query) -> dict[str, str]:
        """Return the request parameter that applies the default search pipeline of the queried indices.

        The sandbox indices have no default pipeline, because a failing pipeline would hide the results of generated
        queries. Application queries must therefore specify it explicitly.
        """
        if "_search" not in query.endpoint or "search_pipeline" in query.body or query.logged:
            return {}
        indices = self._resolve_patterns(query.indices)
        pipelines = {self._objects.get_index_setting(index, "index.search.default_pipeline") for index in indices} - {
            ""
        }
        return {"search_pipeline": pipelines.pop()} if len(pipelines) == 1 else {}


def format_alias_label(name: str) -> str:
    return f"filtered alias {name}"
