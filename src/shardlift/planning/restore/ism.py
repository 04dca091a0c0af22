"""What happens to the ISM policy of each restored index.

A snapshot has no ISM state. A restore exempts its indices from every `ism_template`, and then attaches the policy that
was saved with the snapshot. If none were saved, the templates apply, and the restore corrects their effect. An index
that it has overwritten keeps its UUID, and with that its current position.

If ISM has hidden an index or a policy from the account, the index stays exempt and is reported. A template is no
substitute, because it could delete an index that an operator had detached in order to keep it.
"""

import re
from dataclasses import dataclass, replace

from shardlift.messages.quoting import quote_name
from shardlift.model.cluster_objects import HIDDEN_ISM_OBJECTS, ISM_OBJECTS, ClusterObjects
from shardlift.model.ism import ISM_OFF, IsmPolicy, IsmPosition, IsmResumption, IsmState
from shardlift.model.lifecycle import parse_ms
from shardlift.planning.ism_resumption import (
    IsmFacts,
    find_resume_obstacle,
    find_rollover_time_obstacle,
    find_unrepeatable_action,
    has_rollover_ahead,
    plan_resumption,
    predict_ism_deletion,
)
from shardlift.planning.ism_templates import IsmTemplates
from shardlift.planning.restore.lifecycle import is_due_soon

_INDEX_PLACEHOLDER = re.compile(r"\{\{ ?ctx\.index ?\}\}")


@dataclass(frozen=True, slots=True)
class IsmDecision:
    """What to do with a restored index and its policy. Without an `obstacle` or `is_due`, the policy continues.

    `policy`: empty if it is unknown, which is an obstacle.
    `is_attached`: ISM manages the index already, or a template may be about to attach the policy.
    `resumption`: where the policy continues, or could. It is None if there is an obstacle.
    `keeps_position`: the index stays where it is.
    `obstacle`: why the index cannot have the policy, or empty.
    `is_due`: the policy can delete the index within a day. `unknown` has the conditions on which that depends.
    `is_write_index`: it is the write index of an alias or a data stream.
    """

    index: str
    policy: str
    is_attached: bool
    resumption: IsmResumption | None = None
    keeps_position: bool = False
    obstacle: str = ""
    is_due: bool = False
    unknown: tuple[str, ...] = ()
    is_write_index: bool = False


def get_saved_ism_state(saved: ClusterObjects | None) -> IsmState | None:
    """Return the policies and positions at the time of a snapshot, or None if they are unknown."""
    return None if saved is None or ISM_OBJECTS in saved.unreadable else saved.ism


class IsmRestoreCheck:
    """Decides on restored indices, once the target has their policies and aliases. `saved` is None if unknown."""

    def __init__(self, saved: ClusterObjects | None, target: ClusterObjects, now_ms: int) -> None:
        self._saved = get_saved_ism_state(saved)
        self._target = target
        self._is_target_incomplete = HIDDEN_ISM_OBJECTS in target.unreadable
        self._now_ms = now_ms
        self._ism = target.ism
        self._templates = IsmTemplates(self._ism.policies)
        self._writers = target.find_write_indices()
        self._streams = {index: stream for stream, members in target.data_streams.items() for index in members}
        self._names = {*target.indices, *target.group_by_alias()}

    def decide(self, old: str, new: str) -> IsmDecision | None:
        """Return None if the index had no policy, or had completed it. `old` is its name in the snapshot."""
        current, saved = self._target.ism_positions.get(new), self._find_saved_position(old, new)
        keeps_position = current is not None and self._is_own_progress(current, saved)
        position = current if keeps_position else saved
        is_write_index = self._writers.get(self._find_series(new)) == new
        is_attached = current is not None or self._saved is None
        if position is None and self._may_have_had_policy(old):
            return IsmDecision(
                new, "", is_attached, obstacle=self._describe_unknown(new), is_write_index=is_write_index
            )
        if position is None or position.is_completed or (keeps_position and position.has_failed):
            return None
        decision = IsmDecision(new, position.policy, is_attached, is_write_index=is_write_index)
        if (policy := self._ism.find_policy(position.policy)) is None:
            hidden = ", or is hidden from the account" * self._is_target_incomplete
            return replace(decision, obstacle=f"the policy does not exist{hidden}")
        links = self._target.indices[new]
        awaits_rollover = is_write_index and links.rolled_over_ms is None
        if position.state is None and awaits_rollover:
            position = IsmPosition(position.policy, state="")
        state = position.state or policy.default_state
        has_rollover_time = awaits_rollover or links.rolled_over_ms is not None
        if keeps_position:
            obstacle = _find_obstacle_in_place(position, policy, has_rollover_time=has_rollover_time)
        else:
            obstacle = find_resume_obstacle(position, policy, has_rollover_time=has_rollover_time)
            obstacle = obstacle or self._find_obstacle_ahead(old, new, position, policy)
        if obstacle:
            return replace(decision, obstacle=obstacle)
        created_ms = parse_ms(links.settings.get("index.creation_date", ""))
        facts = IsmFacts(
            self._now_ms,
            created_ms,
            None if awaits_rollover else links.rolled_over_ms or created_ms,
            (keeps_position and position.state_since_ms) or self._now_ms,
            new in self._target.aliases,
        )
        deletion = predict_ism_deletion(policy, state, facts)
        is_due = deletion is not None and is_due_soon(deletion.at_ms, self._now_ms)
        if is_due and (obstacle := find_resume_obstacle(position, policy, has_rollover_time=has_rollover_time)):
            return replace(decision, obstacle=f"it is due for deletion, and {obstacle}")
        if is_due and keeps_position:  # starting its state again postpones a deletion that waits for the state's age
            deletion = predict_ism_deletion(policy, state, replace(facts, state_since_ms=self._now_ms))
            is_due, keeps_position = deletion is not None and is_due_soon(deletion.at_ms, self._now_ms), False
        return replace(
            decision,
            resumption=plan_resumption(position, policy, is_retired=not awaits_rollover),
            keeps_position=keeps_position,
            is_due=is_due,
            unknown=deletion.unknown if deletion else (),
        )

    def _find_saved_position(self, old: str, new: str) -> IsmPosition | None:
        """Without saved positions, assume the policy that ISM would have attached by itself."""
        if self._saved is not None:
            return self._saved.positions.get(old)
        policy = self._find_template_policy(new)
        return None if policy is None else IsmPosition(policy)

    def _find_template_policy(self, index: str) -> str | None:
        created_ms = parse_ms(self._target.indices[index].settings.get("index.creation_date", ""))
        return self._templates.find_policy(self._streams.get(index, index), created_ms)

    def _may_have_had_policy(self, old: str) -> bool:
        """Return whether the index may lack a saved position only because ISM has hidden something."""
        if self._saved is None:
            return self._is_target_incomplete
        uses_ism = bool(self._saved.policies or self._ism.policies) or self._is_target_incomplete
        return uses_ism and old not in self._saved.unmanaged

    def _describe_unknown(self, index: str) -> str:
        policy = self._find_template_policy(index)
        match = f", but the ism_template of {quote_name(policy)} matches" if policy else ""
        return f"the policy at the time of the snapshot is unknown{match}"

    def _is_own_progress(self, current: IsmPosition, saved: IsmPosition | None) -> bool:
        """Return false if a template or an interrupted restore has attached the policy, at its first state."""
        policy = self._ism.find_policy(current.policy)
        if saved is None or policy is None or saved.policy != current.policy:
            return True
        if not policy.has_state(saved.state or ""):
            return current.state not in {"", policy.default_state}
        return plan_resumption(saved, policy, is_retired=False).is_reached(current)

    def _find_series(self, index: str) -> str:
        """Return the data stream or alias that ISM would roll over for the index, or an empty string."""
        settings = self._target.indices[index].settings
        aliases = (value for key, value in settings.items() if key.endswith("index_state_management.rollover_alias"))
        return self._streams.get(index) or next(aliases, "")

    def _find_obstacle_ahead(self, old: str, new: str, position: IsmPosition, policy: IsmPolicy) -> str:
        """Return what has changed since the snapshot, so that the saved position no longer holds."""
        if self._saved is None and "false" in map(self._target.indices[new].settings.get, ISM_OFF):
            return "it is exempt from ISM templates, and its own policy is unknown"
        earlier = self._saved and self._saved.find_policy(position.policy)
        if earlier and earlier.outline != policy.outline:
            return "the policy has been changed since the snapshot"
        state = position.state or policy.default_state
        actions = policy.list_actions(policy.list_reachable_states(state))
        if old != new and (name := find_unrepeatable_action(actions)):
            return f"the action {quote_name(name)} is meant for the index under its own name"
        for shrink in (action.parameters for action in actions if action.name == "shrink"):
            template = shrink.get("target_index_name_template", {}).get("source", "{{ctx.index}}_shrunken")
            if (result := new.join(_INDEX_PLACEHOLDER.split(template))) in self._names:
                return f"it has been shrunk to {quote_name(result)} since the snapshot"
        series = self._find_series(new)
        is_rolled_over = old != new or self._target.indices[new].rolled_over_ms is not None
        if series and series not in self._writers and not is_rolled_over and has_rollover_ahead(policy, state):
            return f"its rollover would fail, because the alias {quote_name(series)} has no write index"
        return ""


def _find_obstacle_in_place(position: IsmPosition, policy: IsmPolicy, *, has_rollover_time: bool) -> str:
    """Return why an overwritten index cannot stay at its position, now that it has the snapshot's metadata."""
    state = position.state or policy.default_state
    if position.is_outdated or not policy.has_state(state):
        return "it ran an earlier version of the policy, whose deletion Shardlift cannot predict"
    if position.action_since_ms and find_unrepeatable_action(policy.list_started_actions(position)[-1:]):
        return f"the restore has interrupted the action {quote_name(position.action)}"
    return find_rollover_time_obstacle(policy, state, has_rollover_time=has_rollover_time)
