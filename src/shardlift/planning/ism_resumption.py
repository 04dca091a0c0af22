"""Whether an index can continue its ISM policy after a rebuild or a restore, and when the policy deletes it.

ISM can attach a policy only at the start of a state, and only in its current version. The index then repeats the
actions that it had already taken in that state. Sources: `ManagedIndexRunner`, `AttemptTransitionStep`.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import join_remedies
from shardlift.model.ism import IsmAction, IsmPolicy, IsmPosition, IsmResumption
from shardlift.model.lifecycle import parse_ms

# A second run of these has the same result. A setting makes ISM skip a rollover.
_REPEATABLE_ACTIONS = frozenset({
    "allocation", "close", "delete", "force_merge", "index_priority", "notification", "open", "read_only",
    "read_write", "replica_count", "rollover", "snapshot",
})  # fmt: skip
_ROLLOVER_AGE = "min_rollover_age"


def find_unrepeatable_action(actions: Iterable[IsmAction]) -> str | None:
    """Return the name of the first action that is not known to be harmless a second time, such as `shrink`."""
    return next((action.name for action in actions if action.name not in _REPEATABLE_ACTIONS), None)


def list_conditions_ahead(policy: IsmPolicy, state: str) -> set[str]:
    states = policy.list_reachable_states(state)
    return {name for current in states for _, conditions in policy.get_transitions(current) for name in conditions}


def has_rollover_ahead(policy: IsmPolicy, state: str) -> bool:
    return any(action.name == "rollover" for action in policy.list_actions(policy.list_reachable_states(state)))


def find_resume_obstacle(position: IsmPosition, policy: IsmPolicy, *, has_rollover_time: bool) -> str:
    """Return why the index cannot continue at the start of its state, or an empty string.

    `has_rollover_time`: the index records its rollover, or still will. An index with an unknown state may have taken
    any action.
    """
    state = position.state or policy.default_state
    if position.has_failed:
        return "the policy had failed for it"
    if position.is_outdated or not policy.has_state(state):
        return "the policy has been changed since it started on the index"
    if position.state is None:
        if action := find_unrepeatable_action(policy.list_actions(policy.list_reachable_states(state))):
            return f"its state is unknown, so it might repeat the action {quote_name(action)}"
    elif action := find_unrepeatable_action(policy.list_started_actions(position)):
        return f"it would repeat the action {quote_name(action)} of the state {quote_name(state)}"
    return find_rollover_time_obstacle(policy, state, has_rollover_time=has_rollover_time)


def find_rollover_time_obstacle(policy: IsmPolicy, state: str, *, has_rollover_time: bool) -> str:
    if not has_rollover_time and _ROLLOVER_AGE in list_conditions_ahead(policy, state):
        return f"a transition depends on {_ROLLOVER_AGE}, which fails without a recorded rollover"
    return ""


def plan_resumption(position: IsmPosition, policy: IsmPolicy, *, is_retired: bool) -> IsmResumption:
    """Plan to continue at the start of the position's state.

    `is_retired`: the index must not roll over again, even if an operator later starts its policy anew.
    """
    state = position.state or policy.default_state
    skips_rollover = is_retired and "rollover" in policy.action_names
    states = tuple(policy.list_reachable_states(state))
    return IsmResumption(position.policy, states, state == policy.default_state, skips_rollover)


def format_resume_requests(index: str, resumption: IsmResumption) -> str:
    """Return the requests that attach the policy to an index that has none, and already skips its rollover."""
    body = {"policy_id": resumption.policy}
    add = request("POST _plugins/_ism/add/{}", index, body=body)
    if resumption.is_default_state:
        return add
    change = request("POST _plugins/_ism/change_policy/{}", index, body=body | {"state": resumption.states[0]})
    return join_remedies(", and within a minute ", [add, change])


@dataclass(frozen=True, slots=True)
class IsmFacts:
    """What the transitions of a policy read. Times are in epoch milliseconds.

    `rolled_over_ms`: None if the index is a write index that has yet to roll over.
    `state_since_ms`: when the index has entered its state, or will.
    """

    now_ms: int
    created_ms: int
    rolled_over_ms: int | None
    state_since_ms: int
    has_aliases: bool


@dataclass(frozen=True, slots=True, order=True)
class IsmForecast:
    """The earliest time of a policy's step. It comes later if one of the `unknown` conditions is not met by then."""

    at_ms: int
    unknown: tuple[str, ...] = ()


def predict_ism_deletion(policy: IsmPolicy, first: str, facts: IsmFacts) -> IsmForecast | None:
    """Return when the policy can delete an index that is in this state, or None if it never can."""
    rollover = _predict_rollover(policy, first, facts)
    entered = {first: IsmForecast(facts.state_since_ms)}
    deletions = []
    todo = [first]
    for state in todo:  # a state is added again only with an earlier time
        actions = {action.name for action in policy.list_actions([state])}
        start = entered[state]
        done = IsmForecast(max(start.at_ms, facts.now_ms), start.unknown)
        if "rollover" in actions:
            done = IsmForecast(max(done.at_ms, rollover.at_ms), (*done.unknown, *rollover.unknown))
        if "delete" in actions:
            deletions.append(done)
        since_ms = {"min_index_age": facts.created_ms, _ROLLOVER_AGE: rollover.at_ms, "min_state_age": start.at_ms}
        for following, conditions in policy.get_transitions(state):
            if conditions.get("no_alias") is facts.has_aliases:
                continue
            due_ms = (since_ms[name] + parse_ms(conditions[name]) for name in since_ms.keys() & conditions)
            unknown = sorted(conditions.keys() - {*since_ms, "no_alias"})
            arrival = IsmForecast(max([done.at_ms, *due_ms]), (*done.unknown, *unknown))
            if following not in entered or arrival.at_ms < entered[following].at_ms:
                entered[following] = arrival
                todo.append(following)
    return min(deletions, default=None)


def _predict_rollover(policy: IsmPolicy, state: str, facts: IsmFacts) -> IsmForecast:
    """Return the earliest time of the rollover. Any one of its conditions is enough."""
    if facts.rolled_over_ms is not None:
        return IsmForecast(facts.rolled_over_ms)
    actions = policy.list_actions(policy.list_reachable_states(state))
    parameters = next((action.parameters for action in actions if action.name == "rollover"), {})
    if unknown := sorted(parameters.keys() - {"min_index_age", "copy_alias", "prevent_empty_rollover"}):
        return IsmForecast(facts.now_ms, tuple(unknown))
    return IsmForecast(max(facts.now_ms, facts.created_ms + parse_ms(parameters.get("min_index_age", ""))))
