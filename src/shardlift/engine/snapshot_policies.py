"""What a cluster itself says about its backups: its snapshot policies, their last runs, and its remote store."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace

from shardlift.engine.calls import SLM_FIELDS, Call, Requester, join_fields
from shardlift.engine.policy_failures import describe_read_failure, format_policy_failure
from shardlift.engine.transport import Json
from shardlift.errors import EngineError
from shardlift.model import ObservedNode, ObservedRepository
from shardlift.model.lifecycle import ScheduleStatus, SnapshotPolicy
from shardlift.model.paused_schedules import NEVER, is_paused, resume_schedule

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
SM_RUNS = Call("GET", "/_plugins/_sm/policies/*/_explain", accepted_statuses=SM_POLICIES.accepted_statuses)
SLM_RUN_FIELDS = tuple(
    f"snapshot_lifecycle.policies.*.{name}" for name in ("policy", "last_success.time", "last_failure")
)
_SM_FAILURES = frozenset({"FAILED", "RETRYING", "TIME_LIMIT_EXCEEDED"})
_NO_CAUSE = "no cause was recorded"
_REMOTE_STORE_ATTRIBUTES = ("remote_store.", "remote_publication.")


def parse_slm_policies(section: Json) -> tuple[SnapshotPolicy, ...]:
    """Parse SLM's part of the cluster state. A policy keeps its last failure after later runs have succeeded."""
    policies = []
    for name, entry in sorted(section.get("policies", {}).items()):
        failure = entry.get("last_failure", {})
        has_failed = failure.get("time", 0) > entry.get("last_success", {}).get("time", 0)
        cause = format_policy_failure(failure.get("details")) or _NO_CAUSE
        if is_paused(policy := entry.get("policy", {})):
            policies.append(SnapshotPolicy(name, is_enabled=False, original=resume_schedule(policy)))
        else:
            policies.append(SnapshotPolicy(name, failure=cause if has_failed else ""))
    return tuple(policies)


async def fetch_sm_status(fetch: Requester) -> ScheduleStatus:
    """Return the SM policies. An account that may only list them still learns whether there are any."""
    try:
        return ScheduleStatus(await fetch(SM_RUNS, parse_sm_runs))
    except EngineError as error:
        failure = describe_read_failure(error)
    with suppress(EngineError):
        if failure.is_denied:
            policies = await fetch(SM_POLICIES, parse_sm_runs)
            return ScheduleStatus(policies, unknown=failure if any(entry.is_enabled for entry in policies) else None)
    return ScheduleStatus(unknown=failure)


def parse_sm_runs(body: Json) -> tuple[SnapshotPolicy, ...]:
    """Parse the explanation of the SM policies, or their list, which has no runs."""
    policies = (_parse_sm_run(entry.get("sm_policy", entry)) for entry in body.get("policies", ()))
    return tuple(sorted(policies, key=lambda policy: policy.name))


def _parse_sm_run(entry: Json) -> SnapshotPolicy:
    policy = SnapshotPolicy(entry["name"], is_enabled=entry["enabled"])
    for workflow in ("creation", "deletion"):
        run = (entry.get(workflow) or {}).get("latest_execution", {})
        if run.get("status") in _SM_FAILURES:
            info = run.get("info", {})
            cause = format_policy_failure(info.get("cause") or info.get("message")) or _NO_CAUSE
            return replace(policy, failure=cause, is_deletion=workflow == "deletion")
    return policy


def parse_slm_repositories(state: Json) -> PolicyRepositories:
    """Return the repositories of the SLM policies in a cluster state, except those that a restore has paused."""
    entries = state.get("metadata", {}).get("snapshot_lifecycle", {}).get("policies", {}).values()
    policies = (entry["policy"] for entry in entries if entry["policy"].get("schedule") != NEVER)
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
