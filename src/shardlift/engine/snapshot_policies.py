"""What a cluster itself says about the purpose of its repositories: its snapshot policies, and its remote store."""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from shardlift.engine.calls import SLM_FIELDS, Call, join_fields
from shardlift.engine.transport import Json
from shardlift.model import ObservedNode, ObservedRepository

type PolicyRepositories = dict[str, bool]
"""The repositories that policies write to, each with whether one of them saves all indices."""

SLM_POLICIES = Call(
    "GET",
    "/_cluster/state/metadata",
    {"filter_path": join_fields("metadata.", SLM_FIELDS)},
    accepts_master_timeout=True,
)
# The engine responds with 400 without the plugin, and with 404 before the plugin has created its index.
SM_POLICIES = Call("GET", "/_plugins/_sm/policies", {"size": "1000"}, accepted_statuses=frozenset({400, 404}))
_REMOTE_STORE_ATTRIBUTES = ("remote_store.", "remote_publication.")


def parse_slm_repositories(state: Json) -> PolicyRepositories:
    """Return the repositories of the SLM policies in a cluster state."""
    entries = state.get("metadata", {}).get("snapshot_lifecycle", {}).get("policies", {}).values()
    policies = (entry["policy"] for entry in entries)
    return _group_by_repository((policy["repository"], policy.get("config", {}).get("indices")) for policy in policies)


def parse_sm_repositories(body: Json) -> PolicyRepositories:
    """Return the repositories of the enabled SM policies. A policy without `creation` only deletes."""
    policies = (entry["sm_policy"] for entry in body.get("policies", ()))
    configs = (policy["snapshot_config"] for policy in policies if policy["enabled"] and policy.get("creation"))
    return _group_by_repository((config["repository"], config.get("indices")) for config in configs)


def _group_by_repository(policies: Iterable[tuple[str, str | Sequence[str] | None]]) -> PolicyRepositories:
    repositories: PolicyRepositories = {}
    for repository, indices in policies:
        repositories[repository] = repositories.get(repository, False) or selects_all_indices(indices)
    return repositories


def selects_all_indices(indices: str | Sequence[str] | None) -> bool:
    """Return whether a snapshot's `indices` select everything, except perhaps names with a dot.

    The backing indices of data streams also start with a dot, but are no system indices.
    """
    text = indices if isinstance(indices, str) else ",".join(indices or ())
    patterns = [pattern for part in text.split(",") if (pattern := part.strip())]
    excluded = [pattern[1:] for pattern in patterns if pattern.startswith("-")]
    included = {pattern for pattern in patterns if not pattern.startswith("-")}
    has_all = not included or not included.isdisjoint({"*", "_all"})
    return has_all and all(pattern.startswith(".") and not pattern.startswith(".ds-") for pattern in excluded)


def mark_remote_stores(
    repositories: Iterable[ObservedRepository], nodes: Iterable[ObservedNode]
) -> list[ObservedRepository]:
    """Mark the repositories that attributes such as `remote_store.segment.repository` name."""
    names = {
        value
        for node in nodes
        for key, value in node.attributes.items()
        if key.startswith(_REMOTE_STORE_ATTRIBUTES) and key.endswith(".repository")
    }
    return [replace(repository, is_remote_store=repository.name in names) for repository in repositories]
