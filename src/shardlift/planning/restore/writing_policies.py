"""The policies that write to snapshot repositories. After a restore, none may write to the original cluster's."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import advise, join_remedies
from shardlift.model import Cluster
from shardlift.model.abandoned_history import Definition
from shardlift.model.cluster_objects import LIFECYCLE_POLICIES, SNAPSHOT_POLICIES, Body, ClusterObjects, ObjectKind
from shardlift.model.paused_schedules import is_paused, pause_schedule, resume_schedule
from shardlift.model.repository_definitions import make_read_only, move_to_subdirectory, supports_subdirectories
from shardlift.model.repository_probe import build_probe, is_read_only
from shardlift.model.restore import MissingDependency
from shardlift.planning.restore.dependencies import Key

_OFF = "backups are off, because the policy could write to the original cluster's repository, and delete its snapshots"


@dataclass(frozen=True, slots=True)
class TargetRepositories:
    """The repositories of a restore's target. `own` has the writable ones that are known not to be another cluster's.

    The definitions have no secrets, because they are printed.
    """

    definitions: Mapping[str, Definition]
    own: tuple[str, ...]

    def list_endangered(self, names: Iterable[str]) -> list[str]:
        """Return those of the repositories that are writable, although they may be another cluster's."""
        others = {*names}.intersection(self.definitions).difference(self.own)
        return sorted(name for name in others if not is_read_only(self.definitions[name]))

    def turn_off(self, kind: ObjectKind, policy: Body) -> Body:
        """Return a snapshot policy that does nothing. ILM can still refer to it."""
        if kind is ObjectKind.SM_POLICY:
            return {**policy, "enabled": False}
        repository = resume_schedule(policy)["repository"]
        is_registered = repository in self.definitions
        return pause_schedule(policy, repository if is_registered else min(self.definitions, default=repository))

    def advise_protection(self, endangered: Sequence[str]) -> str:
        bodies = {name: make_read_only(self.definitions[name]) for name in endangered}
        requests = join_remedies(" and ", (request("PUT _snapshot/{}", name, body=bodies[name]) for name in bodies))
        has_hidden_keys = any(build_probe(body) for body in bodies.values())
        return advise("make it read-only{} with {}", ", adding any inline keys," * has_hidden_keys, requests)


def describe_endangered(repositories: Sequence[str]) -> str:
    return f"the repository {format_names([*map(quote_name, repositories)])}, which may be the original cluster's"


def is_turned_off(kind: ObjectKind, policy: Body) -> bool:
    return is_paused(policy) if kind is ObjectKind.SLM_POLICY else not policy.get("enabled", True)


def iter_repositories(kind: ObjectKind, policy: Body) -> Iterator[str]:
    """Yield the repositories that a policy names."""
    if kind is ObjectKind.SLM_POLICY:
        yield resume_schedule(policy)["repository"]
    elif kind is ObjectKind.SM_POLICY:
        yield policy["snapshot_config"]["repository"]
    elif kind is ObjectKind.ILM_POLICY:
        actions = (phase.get("actions", {}) for phase in policy["policy"].get("phases", {}).values())
        yield from (
            own["searchable_snapshot"]["snapshot_repository"] for own in actions if "searchable_snapshot" in own
        )
    elif kind is ObjectKind.ISM_POLICY:
        actions = (action for state in policy["policy"].get("states", ()) for action in state.get("actions", ()))
        yield from (action["snapshot"]["repository"] for action in actions if "snapshot" in action)


def find_writers(objects: ClusterObjects) -> dict[Key, Body]:
    """Return the running policies that write to a repository."""
    return {
        (kind, name): policy
        for kind in (*SNAPSHOT_POLICIES, *LIFECYCLE_POLICIES)
        for name, policy in objects.get_definitions(kind).items()
        if not is_turned_off(kind, policy) and any(iter_repositories(kind, policy))
    }


def list_used_repositories(objects: ClusterObjects) -> frozenset[str]:
    """Return the repositories to which the cluster's running policies write."""
    writers = find_writers(objects).items()
    return frozenset(name for (kind, _), policy in writers for name in iter_repositories(kind, policy))


def find_stopped_backups(saved: ClusterObjects, current: ClusterObjects, *, includes_absent: bool) -> dict[Key, Body]:
    """Return the snapshot policies that ran in the original cluster, and that the target has turned off or lacks."""
    ran = {key: policy for key, policy in find_writers(saved).items() if key[0] in SNAPSHOT_POLICIES}
    absent = {key: policy for key, policy in ran.items() if key[1] not in current.get_definitions(key[0])}
    return (absent if includes_absent else {}) | {
        (kind, name): policy
        for kind in SNAPSHOT_POLICIES
        for name, policy in current.get_definitions(kind).items()
        if is_turned_off(kind, policy) and (kind is ObjectKind.SLM_POLICY or (kind, name) in ran)
    }


def report_stopped_backups(
    policies: Mapping[Key, Body], current: ClusterObjects, repositories: TargetRepositories, target: Cluster
) -> list[MissingDependency]:
    """Return an entry for each policy. They share the requests that resume all of them, in the target's own storage."""
    steps = []
    used = [name for (kind, _), policy in policies.items() for name in iter_repositories(kind, policy)]
    own = next(iter(repositories.own), f"{target.name}-backups")
    if not repositories.own:
        registered = filter(None, map(repositories.definitions.get, (*used, *repositories.definitions)))
        model = next(filter(supports_subdirectories, registered), {"type": "fs", "settings": {}})
        definition = move_to_subdirectory(model, f"restored-{target.id[:8]}")
        steps.append(request("PUT _snapshot/{}", own, body=definition))
    for (kind, name), policy in policies.items():
        (repository,) = iter_repositories(kind, policy)
        repository = repository if repository in repositories.own else own
        steps += _format_resumption(kind, name, policy, repository, exists=name in current.get_definitions(kind))
    where = (
        "" if repositories.own else " in a separate directory, or any other storage that only this cluster writes to"
    )
    remedy = advise("to turn backups on{}, send {}", where, join_remedies(", then ", steps))
    return [MissingDependency(kind, name, _OFF, remedy) for kind, name in policies]


def _format_resumption(kind: ObjectKind, name: str, policy: Body, repository: str, *, exists: bool) -> list[str]:
    if kind is ObjectKind.SLM_POLICY:
        return [request("PUT _slm/policy/{}", name, body={**resume_schedule(policy), "repository": repository})]
    if exists and policy["snapshot_config"]["repository"] == repository:
        return [request("POST _plugins/_sm/policies/{}/_start", name)]
    body = {**policy, "enabled": True, "snapshot_config": {**policy["snapshot_config"], "repository": repository}}
    creation = request("POST _plugins/_sm/policies/{}", name, body=body)
    # An update would need the policy's current sequence number.
    return [request("DELETE _plugins/_sm/policies/{}", name), creation] if exists else [creation]
