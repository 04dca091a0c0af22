"""Creates an index from each template in the sandbox, and reads its definition."""

from dataclasses import replace
from http import HTTPStatus

from shardlift.comparison.new_indices import build_definition
from shardlift.comparison.query_results import QueryResult, build_query_request, parse_query_result
from shardlift.comparison.sandbox.client import SandboxClient, build_index_path, is_success
from shardlift.comparison.stored_objects import TEST_INDEX
from shardlift.model.comparison import Query, Request


async def create_test_index(client: SandboxClient, query: Query) -> QueryResult:
    """Create the query's index or data stream, and return the result with its definition.

    It is deleted immediately, because the template may add it to an alias.
    """
    create, name = build_query_request(query), query.endpoint[-1]
    reads = (Request("GET", build_index_path(name, rest)) for rest in ("?flat_settings=true", "/_alias"))
    created, index, aliases, _ = await client.send_all([create, *reads, Request("DELETE", create.path)])
    result = parse_query_result(query, created)
    if not result.is_successful:
        return result
    has_no_aliases = aliases.status == HTTPStatus.NOT_FOUND  # OpenSearch's response for any data stream
    if not is_success(index) or not (is_success(aliases) or has_no_aliases):
        return QueryResult(has_response=False, too_large=index.too_large)
    return replace(result, definition=build_definition(index.body, {} if has_no_aliases else aliases.body))


async def fetch_plain_indices(client: SandboxClient, query: Query) -> tuple[str, ...]:
    """Return the definitions of two indices like the query's, to which no template contributes. Empty on failure.

    The engine creates a data stream only from a template, so those get an empty one.
    """
    api = query.endpoint[:-1]
    prefix = TEST_INDEX + ("stream" if api else "plain")
    if api:
        template = {"index_patterns": [f"{prefix}-*"], "data_stream": {}}
        await client.send_all([Request("PUT", f"/_index_template/{prefix}", template)])
    results = [await create_test_index(client, replace(query, endpoint=(*api, f"{prefix}-{x}"))) for x in (1, 2)]
    return tuple(result.definition for result in results) if all(x.is_successful for x in results) else ()
