"""Creates the cluster's stored objects in the sandbox, and prepares a request for each."""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace

from shardlift.comparison import pipelines
from shardlift.comparison.query_results import build_query_request
from shardlift.comparison.routing import QueryRouter, format_alias_label
from shardlift.comparison.sandbox.client import SandboxClient, describe_error_response, is_success
from shardlift.comparison.stored_objects import TEMPLATES, StoredObjects
from shardlift.engine.cluster_objects import build_create_object_call
from shardlift.model.cluster_objects import Body, ObjectKind
from shardlift.model.comparison import Origin, Query, Request
from shardlift.planning.restore.dependencies import Key, sort_by_creation_order

NO_CALLER = "no compared query calls it; add one to --queries"
NO_INPUT = "no stored document is usable input; add a _simulate request to --queries"


@dataclass(slots=True)
class SandboxObjects:
    """The cluster's scripts, pipelines, templates and aliases, recreated in the sandbox.

    `failed`: why the sandbox rejected an object, by label.
    `if_unused`: the reason to report if no request exercises an object, by label.
    """

    client: SandboxClient
    objects: StoredObjects
    router: QueryRouter
    failed: dict[str, str] = field(default_factory=dict)
    if_unused: dict[str, str] = field(default_factory=dict)
    _aliases: list[str] = field(default_factory=list)

    async def create(self, queries: Sequence[Query], names: Collection[str]) -> None:
        """Create the stored objects and aliases in the sandbox.

        `queries`: the application's queries.
        `names`: identifiers that are safe to show in an error.
        """
        self.client.set_progress("creating scripts, pipelines, templates and aliases")
        objects, self._aliases = self.objects, await asyncio.to_thread(self.router.choose_aliases, queries)
        requests = await asyncio.to_thread(self._build_creation_requests)
        for alias in self._aliases:
            requests[format_alias_label(alias)] = Request(
                "POST", "/_aliases", {"actions": self.router.build_alias_actions(alias)}
            )
        for (label, request), reply in zip(
            requests.items(), await self.client.send_all([*requests.values()]), strict=True
        ):
            if not is_success(reply):
                self.failed[label] = (
                    f"the sandbox could not create it: {describe_error_response(reply, names, request)}"
                )
        callable_kinds = (ObjectKind.STORED_SCRIPT, ObjectKind.SEARCH_PIPELINE)
        self.if_unused |= dict.fromkeys(
            map(objects.format_label, self._list_created_objects(*callable_kinds)), NO_CALLER
        )
        similar = map(format_alias_label, self.router.filters.keys() - self._aliases)
        self.if_unused |= dict.fromkeys(similar, "other aliases have the same kind of filter")

    async def build_queries(
        self, hits: Mapping[str, Sequence[Body]], fields: Mapping[str, Collection[str]]
    ) -> list[Query]:
        """Return requests that exercise the stored objects. Both arguments are keyed by index name."""
        objects = self.objects
        aliases = [alias for alias in self._aliases if format_alias_label(alias) not in self.failed]
        match_all: Body = {"query": {"match_all": {}}}
        queries = [
            *(objects.build_script_query(key, fields) for key in self._list_created_objects(ObjectKind.STORED_SCRIPT)),
            *(
                objects.build_search_pipeline_query(key, hits)
                for key in self._list_created_objects(ObjectKind.SEARCH_PIPELINE)
            ),
            *[
                await self._build_pipeline_query(key, hits)
                for key in self._list_created_objects(ObjectKind.INGEST_PIPELINE)
            ],
            *(
                self.router.route_query(Query(Origin.MADE, (x,), match_all, label=f"the {format_alias_label(x)}"))
                for x in aliases
            ),
            *map(objects.build_template_query, self._list_created_objects(*TEMPLATES)),
        ]
        return list(filter(None, queries))

    def _build_creation_requests(self) -> dict[str, Request]:
        objects = self.objects
        return {
            objects.format_label(key): Request(
                "PUT", build_create_object_call(*key, {}).path, objects.build_sandbox_body(key)
            )
            for key in sort_by_creation_order(objects.resolve_dependencies([*objects.iter_application_objects()]))
        }

    def _list_created_objects(self, *kinds: ObjectKind) -> list[Key]:
        return [
            key
            for key in self.objects.iter_application_objects(*kinds)
            if self.objects.format_label(key) not in self.failed
        ]

    async def _build_pipeline_query(self, key: Key, hits: Mapping[str, Sequence[Body]]) -> Query:
        """Build a `_simulate` request for an ingest pipeline.

        Without usable input, the request only shows whether the target version accepts the definition.
        """
        objects = self.objects
        label = self.objects.format_label(key)
        self.client.set_progress("choosing input for the ingest pipelines")
        settings = ("index.default_pipeline", "index.final_pipeline")
        users = [
            index for index in hits if any(objects.get_index_setting(index, setting) == key[1] for setting in settings)
        ]
        definitions = map(objects.get_body, objects.resolve_dependencies([key]))
        documents = await asyncio.to_thread(pipelines.select_pipeline_input, definitions, hits, users)
        query = Query(Origin.MADE, (), {}, ("_ingest", "pipeline", key[1], "_simulate"), label=f"the {label}")
        if documents:
            trial = replace(query, body={"docs": documents}, params=pipelines.TRIAL_PARAMS)
            (reply,) = await self.client.send_all([build_query_request(trial)])
            documents = pipelines.filter_usable_input(documents, reply.body) if is_success(reply) else documents
        if documents:
            return objects.attach_objects(replace(query, body={"docs": documents}))
        self.if_unused[label] = NO_INPUT
        body = {"pipeline": objects.get_body(key), "docs": [{"_source": {}}]}
        return replace(query, body=body, endpoint=("_ingest", "pipeline", "_simulate"), objects=(label,), volatile=True)
