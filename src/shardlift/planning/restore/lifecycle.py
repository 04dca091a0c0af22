"""Prediction of whether ILM or ISM would delete a restored index. Both count its age from the original dates."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from shardlift.messages.quoting import request
from shardlift.model.cluster_objects import ILM_POLICY, Body, ClusterObjects, IndexLinks, ObjectKind
from shardlift.planning.ism_templates import ISM_OFF, IsmTemplates
from shardlift.planning.lifecycle_dates import parse_ms, predict_deletion_ms

_GRACE_MS = 24 * 3600 * 1000  # an operator needs time to use the data, or to change the policy


@dataclass(frozen=True, slots=True)
class PolicyAssignment:
    """The lifecycle policy that applies to a restored index.

    `deletes`: whether the policy would delete the index within a day.
    `attached`: whether the policy already manages the index.
    """

    index: str
    kind: ObjectKind
    policy: str
    deletes: bool
    attached: bool

    def format_resume_request(self) -> str:
        if self.kind is ObjectKind.ILM_POLICY:
            return request("PUT {}/_settings", self.index, body={ILM_POLICY: self.policy})
        return request("POST _plugins/_ism/add/{}", self.index, body={"policy_id": self.policy})

    def format_suspend_request(self) -> str:
        if self.kind is ObjectKind.ILM_POLICY:
            return request("POST {}/_ilm/remove", self.index)
        settings = request("PUT {}/_settings", self.index, body=ISM_OFF)
        return settings + ", then " + request("POST _plugins/_ism/remove/{}", self.index)


def find_policy_assignments(
    restored: Mapping[str, str], saved: ClusterObjects, target: ClusterObjects, now_ms: int
) -> Iterator[PolicyAssignment]:
    """Yield the lifecycle policy of each restored index that has one. `restored` maps old names to new ones."""
    streams = {index: stream for stream, members in target.data_streams.items() for index in members}
    write_indices = _find_write_indices(target)
    ism_templates = IsmTemplates(target.get_definitions(ObjectKind.ISM_POLICY))
    for old, new in restored.items():
        if (index := target.indices.get(new)) is None:
            continue
        created_ms = parse_ms(index.settings.get("index.creation_date", "0"))
        rolled_ms = index.rolled_over_ms or (now_ms if new in write_indices else created_ms)
        if policy := index.settings.get(ILM_POLICY):
            due_ms = predict_deletion_ms(
                index, _get_policy_body(ObjectKind.ILM_POLICY, policy, saved, target), rolled_ms
            )
            deletes = _is_due_soon(due_ms, now_ms) or _is_being_deleted(index)
            yield PolicyAssignment(new, ObjectKind.ILM_POLICY, policy, deletes, attached=True)
        current = target.ism_policies.get(new) or ism_templates.find_policy(streams.get(new, new), created_ms)
        if policy := current or (saved.ism_policies.get(old) if old == new else None):
            due_ms = _predict_ism_deletion_ms(
                _get_policy_body(ObjectKind.ISM_POLICY, policy, saved, target), created_ms, rolled_ms
            )
            yield PolicyAssignment(
                new, ObjectKind.ISM_POLICY, policy, _is_due_soon(due_ms, now_ms), attached=bool(current)
            )


def list_indices_without_step(restored: Iterable[str], saved: ClusterObjects, target: ClusterObjects) -> list[str]:
    """Return the indices with an ILM policy whose step, and so whose age, the cluster state does not show."""
    policies = {*saved.get_definitions(ObjectKind.ILM_POLICY), *target.get_definitions(ObjectKind.ILM_POLICY)}
    return [
        name
        for name in restored
        if (index := target.indices.get(name)) and not index.policy_step and index.settings.get(ILM_POLICY) in policies
    ]


def _is_being_deleted(index: IndexLinks) -> bool:
    """Return whether the index has entered the delete phase. It completes that phase even if the policy has changed."""
    step = index.policy_step
    return step is not None and step.phase == "delete" and not step.is_at_end_of_phase


def _is_due_soon(due_ms: int | None, now_ms: int) -> bool:
    return due_ms is not None and due_ms <= now_ms + _GRACE_MS


def _get_policy_body(kind: ObjectKind, name: str, saved: ClusterObjects, target: ClusterObjects) -> Body:
    policy: Body = target.get_definitions(kind).get(name, saved.get_definitions(kind).get(name, {})).get("policy", {})
    return policy


def _find_write_indices(target: ClusterObjects) -> set[str]:
    return {index for members in target.data_streams.values() for index in members[-1:]} | {
        index
        for members in target.group_by_alias().values()
        for index, definition in members.items()
        if (definition or {}).get("is_write_index", len(members) == 1)
    }


def _predict_ism_deletion_ms(policy: Body, created_ms: int, rolled_ms: int) -> int | None:
    """Return the earliest time at which an ISM policy can delete the index.

    Conditions other than age are assumed to be met already.
    """
    states = {state["name"]: state for state in policy.get("states", ())}
    reached = {policy.get("default_state", ""): 0}
    todo = [policy.get("default_state", "")]
    for name in todo:  # a state is added again only with an earlier time
        for transition in states.get(name, {}).get("transitions", ()):
            conditions = transition.get("conditions") or {}
            following = transition["state_name"]
            since = {"min_index_age": created_ms, "min_rollover_age": rolled_ms}
            at_ms = max([reached[name], *(since[key] + parse_ms(conditions[key]) for key in since.keys() & conditions)])
            if following not in reached or at_ms < reached[following]:
                reached[following] = at_ms
                todo.append(following)
    deleting = (
        name for name, state in states.items() if any("delete" in action for action in state.get("actions", ()))
    )
    return min((reached[name] for name in deleting if name in reached), default=None)
