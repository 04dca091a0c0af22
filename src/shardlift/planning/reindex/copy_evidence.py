"""Checks that an account can copy an index completely, so that the original can be deleted safely.

The account's security filters can hide data from the copy operation. A search cannot detect the loss, because the same
filters apply to it. These checks therefore use the account's roles and the shard statistics, which filters do not
affect.
"""

from dataclasses import dataclass

from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise
from shardlift.model import IndexBody
from shardlift.model.finding import FindingTag
from shardlift.model.read_filters import ReadFilters

UNFILTERED_ACCOUNT = (
    "adopt the cluster again with an account that has no document or field filters and no masking. On OpenSearch, use "
    "the admin certificate, or an account whose only roles are all_access and own_index. On Elasticsearch, use a user "
    "whose only role is superuser"
)
_SEARCH_PIPELINE = "index.search.default_pipeline"
_PROTECTED_INDEX = (
    "if the index belongs to an OpenSearch plugin, use --system-indices with the admin certificate; otherwise "
    + UNFILTERED_ACCOUNT
)


@dataclass(frozen=True, slots=True)
class CopyObstacle:
    """A reason why the copy of an index could be incomplete, or could not take its place."""

    reason: str
    evidence: str
    remedy: str = UNFILTERED_ACCOUNT
    tag: FindingTag | None = None


FOLLOWED_INDEX = CopyObstacle(
    "another cluster replicates it, and cannot follow a new index",
    "its shards have a follower's retention lease",
    "stop the replication on the follower's cluster, rebuild the index, and then replicate the new index. If the "
    "follower no longer exists, its lease expires by itself, after 12 hours by default",
)


def find_filter_obstacle(index: IndexBody, filters: ReadFilters) -> CopyObstacle | None:
    """Return a `CopyObstacle` if the account's security filters may apply to the index or are unknown."""
    # A role can also reach a backing index through the aliases of its data stream, which the index does not list.
    names = (index.name, *index.aliases)
    applying = [
        str(access_filter)
        for access_filter in filters.known
        if index.data_stream is not None or access_filter.can_match(names)
    ]
    if applying:
        return CopyObstacle("the account's filters would leave data out of the copy", format_names(applying))
    if filters.unknown_reason:
        return CopyObstacle("it is unknown whether the account has filters that hide data", filters.unknown_reason)
    return None


def find_search_pipeline_obstacle(index: IndexBody) -> CopyObstacle | None:
    """Return a `CopyObstacle` if a pipeline can rewrite the search results from which the copy is made."""
    pipeline = index.settings.get(_SEARCH_PIPELINE, "_none")
    if pipeline == "_none":
        return None
    remedy = advise(
        "if searches may bypass the pipeline meanwhile, send {}, rebuild the index, and set it again",
        request("PUT {}/_settings", index.name, body={_SEARCH_PIPELINE: None}),
    )
    return CopyObstacle(
        "its search pipeline could change the copied documents", f"{_SEARCH_PIPELINE} is {pipeline}", remedy
    )


def find_visibility_obstacle(*, stored: int, visible: int, only_empty: bool) -> CopyObstacle | None:
    """Return a `CopyObstacle` if all documents or all fields of an index are hidden from the account.

    `stored`: the document count in the shard statistics, including nested documents.
    `visible`: the document count that a search reports.
    `only_empty`: whether a search returned only documents without fields.
    """
    if stored and not visible:
        evidence = f"its shards store {pluralize(stored, 'document')}, but a search finds none"
        return CopyObstacle("it is protected, so the account cannot read its documents", evidence, _PROTECTED_INDEX)
    if only_empty:
        return CopyObstacle("the account cannot read any of its fields", "a search returns only empty documents")
    return None


def build_protected_index_obstacle(refusal: str) -> CopyObstacle:
    """Return the obstacle for an account that can set a write block but not remove it."""
    return CopyObstacle(
        "the account may not change its settings, so writes could stay blocked", refusal, _PROTECTED_INDEX
    )
