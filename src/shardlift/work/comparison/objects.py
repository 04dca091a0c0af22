"""Creates the cluster's stored objects in the sandbox, and prepares a request for each."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace

from shardlift.comparing import pipelines
from shardlift.comparing.answers import request_of
from shardlift.comparing.objects import TEMPLATES, StoredObjects
from shardlift.comparing.routing import Router, alias_label
from shardlift.engine.cluster_objects import create_call
from shardlift.model.cluster_objects import Body, ObjectKind
from shardlift.model.comparison import Origin, Query, Request
from shardlift.planning.restoring.dependencies import Key, in_creation_order
from shardlift.work.comparison.bench import Bench, fine, refusal

NO_CALLER = "no compared query calls it; add one to --queries"
NO_INPUT = "no stored document is usable input; add a _simulate request to --queries"


@dataclass(slots=True)
class SandboxObjects:
    """The cluster's scripts, pipelines, templates and aliases, recreated in the sandbox.

    `failed`: why the sandbox rejected an object, by label.
    `if_unused`: the reason to report if no request exercises an object, by label.
    """

    bench: Bench
    objects: StoredObjects
    router: Router
    failed: dict[str, str] = field(default_factory=dict)
    if_unused: dict[str, str] = field(default_factory=dict)
    _aliases: list[str] = field(default_factory=list)

    async def create(self, queries: Sequence[Query], names: Collection[str]) -> None:
        """Create the stored objects and aliases in the sandbox.

        `queries`: the application's queries.
        `names`: identifiers that are safe to show in an error.
        """
        self.bench.say("creating scripts, pipelines, templates and aliases")
        objects, self._aliases = self.objects, await asyncio.to_thread(self.router.choose_aliases, queries)
        requests = await asyncio.to_thread(self._creation_requests)
        for alias in self._aliases:
            requests[alias_label(alias)] = Request("POST", "/_aliases", {"actions": self.router.alias_actions(alias)})
        for (label, request), reply in zip(requests.items(), await self.bench.send([*requests.values()]), strict=True):
            if not fine(reply):
                self.failed[label] = f"the sandbox could not create it: {refusal(reply, names, request)}"
        callable_kinds = (ObjectKind.STORED_SCRIPT, ObjectKind.SEARCH_PIPELINE)
        self.if_unused |= dict.fromkeys(map(objects.label, self._created(*callable_kinds)), NO_CALLER)
        similar = map(alias_label, self.router.filters.keys() - self._aliases)
        self.if_unused |= dict.fromkeys(similar, "other aliases have the same kind of filter")

    async def queries(self, hits: Mapping[str, Sequence[Body]], fields: Mapping[str, Collection[str]]) -> list[Query]:
        """Return requests that exercise the stored objects. Both arguments are keyed by index name."""
        objects, aliases = self.objects, [one for one in self._aliases if alias_label(one) not in self.failed]
        match_all: Body = {"query": {"match_all": {}}}
        found = [
            *(objects.script_query(key, fields) for key in self._created(ObjectKind.STORED_SCRIPT)),
            *(objects.search_pipeline_query(key, hits) for key in self._created(ObjectKind.SEARCH_PIPELINE)),
            *[await self._pipeline_query(key, hits) for key in self._created(ObjectKind.INGEST_PIPELINE)],
            *(self.router.route(Query(Origin.MADE, (x,), match_all, label=f"the {alias_label(x)}")) for x in aliases),
            *map(objects.template_query, self._created(*TEMPLATES)),
        ]
        return list(filter(None, found))

    def _creation_requests(self) -> dict[str, Request]:
        objects = self.objects
        return {
            objects.label(key): Request("PUT", create_call(*key, {}).path, objects.sandbox_body(key))
            for key in in_creation_order(objects.with_dependencies([*objects.of_application()]))
        }

    def _created(self, *kinds: ObjectKind) -> list[Key]:
        return [key for key in self.objects.of_application(*kinds) if self.objects.label(key) not in self.failed]

    async def _pipeline_query(self, key: Key, hits: Mapping[str, Sequence[Body]]) -> Query:
        """Build a `_simulate` request for an ingest pipeline.

        Without usable input, the request only shows whether the target version accepts the definition.
        """
        objects, label = self.objects, self.objects.label(key)
        self.bench.say("choosing input for the ingest pipelines")
        settings = ("index.default_pipeline", "index.final_pipeline")
        users = [index for index in hits if any(objects.index_setting(index, one) == key[1] for one in settings)]
        definitions = map(objects.body, objects.with_dependencies([key]))
        documents = await asyncio.to_thread(pipelines.choose_input, definitions, hits, users)
        query = Query(Origin.MADE, (), {}, ("_ingest", "pipeline", key[1], "_simulate"), label=f"the {label}")
        if documents:
            trial = replace(query, body={"docs": documents}, params=pipelines.TRIAL_PARAMS)
            (reply,) = await self.bench.send([request_of(trial)])
            documents = pipelines.usable_input(documents, reply.body) if fine(reply) else documents
        if documents:
            return objects.link(replace(query, body={"docs": documents}))
        self.if_unused[label] = NO_INPUT
        body = {"pipeline": objects.body(key), "docs": [{"_source": {}}]}
        return replace(query, body=body, endpoint=("_ingest", "pipeline", "_simulate"), objects=(label,), volatile=True)
