"""The policies of OpenSearch's Index State Management (ISM), and the positions of indices in them.

A policy is a graph of states. ISM runs a state's actions in order, and then waits for one of its transitions. It keeps
an index's position in a document of its own, so neither a snapshot nor a copy of the index has it.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

OPEN_DISTRO_ISM_OFF = {"index.opendistro.index_state_management.auto_manage": False}
# Before OpenSearch 3.4, the first of these has no effect without the second.
ISM_OFF = {"index.plugins.index_state_management.auto_manage": False, **OPEN_DISTRO_ISM_OFF}
"""The settings that exempt an index from every `ism_template`."""
ROLLOVER_SKIP = "index.plugins.index_state_management.rollover_skip"
ISM_ROLLOVER_ALIAS = "index.plugins.index_state_management.rollover_alias"
ISM_INDEX_PERMISSION = "indices:admin/opensearch/ism/managedindex"
"""The index permission without which ISM omits an index from its responses."""
TRANSITION = "transition"
"""The action that ISM reports once all actions of a state are done."""

_ACTION_OPTIONS = ("retry", "timeout")


class IsmAction(NamedTuple):
    """An action of a state. `timeout` is a time value such as `8m`, or empty."""

    name: str
    parameters: Mapping[str, Any]
    timeout: str


@dataclass(frozen=True, slots=True)
class IsmPosition:
    """Where an index is in its policy. Instances are saved with snapshots.

    `state`: empty before ISM has started on the index. None if it is unknown, or the policy is completed.
    `action`, `action_number`: the latest action that has started in that state, and its place there from 0.
    `state_since_ms`: when the index entered the state.
    `action_since_ms`: when the action started, or None if it has finished.
    `is_outdated`: the index runs an earlier version of the policy, whose states differ or are unknown.
    """

    policy: str
    state: str | None = None
    action: str = ""
    action_number: int = 0
    state_since_ms: int | None = None
    action_since_ms: int | None = None
    has_failed: bool = False
    is_completed: bool = False
    is_outdated: bool = False


class IsmPolicy:
    """A policy, from its request body."""

    def __init__(self, body: Mapping[str, Any]) -> None:
        self.default_state: str = body["policy"]["default_state"]
        self._states = {state["name"]: state for state in body["policy"]["states"]}

    @property
    def outline(self) -> object:
        """The parts that decide when an index is deleted. Newer releases add defaults to the others."""
        return {
            state: ([action.name for action in self.list_actions([state])], self.get_transitions(state))
            for state in self._states
        }

    @property
    def action_names(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(action.name for action in self.list_actions(self._states)))

    def has_state(self, state: str) -> bool:
        return state in self._states

    def get_transitions(self, state: str) -> list[tuple[str, Mapping[str, Any]]]:
        """Return the next state and the conditions of each transition."""
        return [(entry["state_name"], entry.get("conditions") or {}) for entry in self._states[state]["transitions"]]

    def list_actions(self, states: Iterable[str]) -> list[IsmAction]:
        return [
            IsmAction(name, parameters, entry.get("timeout") or "")
            for state in states
            for entry in self._states[state]["actions"]
            for name, parameters in entry.items()
            if name not in _ACTION_OPTIONS
        ]

    def list_reachable_states(self, first: str) -> list[str]:
        """Return this state, followed by all that can come after it."""
        states = [first]
        for state in states:  # the list grows during iteration
            states += dict.fromkeys(name for name, _ in self.get_transitions(state) if name not in states)
        return states

    def list_started_actions(self, position: IsmPosition) -> list[IsmAction]:
        """Return the actions of the position's state that have started or finished."""
        if not (position.state and position.action):
            return []
        actions = self.list_actions([position.state])
        return actions if position.action == TRANSITION else actions[: position.action_number + 1]


@dataclass(frozen=True, slots=True)
class IsmState:
    """A cluster's policies by ID, and the positions of managed indices.

    ISM omits what the account may not see, so an index without a position can still have a policy.

    `unmanaged`: the indices that are known to have no policy.
    `hidden`: the indices that exist, but that ISM has omitted although the request named them.
    `may_lack_policies`: ISM lists only the policies of the account's backend roles.
    """

    policies: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    positions: Mapping[str, IsmPosition] = field(default_factory=dict)
    unmanaged: frozenset[str] = frozenset()
    hidden: frozenset[str] = frozenset()
    may_lack_policies: bool = False

    @property
    def may_have_policies(self) -> bool:
        return bool(self.policies) or self.may_lack_policies

    @property
    def hidden_user_indices(self) -> tuple[str, ...]:
        """The security plugin can hide system indices from every role, so only the others show a missing permission."""
        return tuple(sorted(name for name in self.hidden if name.startswith(".ds-") or not name.startswith(".")))

    def find_policy(self, name: str) -> IsmPolicy | None:
        return IsmPolicy(self.policies[name]) if name in self.policies else None


@dataclass(frozen=True, slots=True)
class IsmResumption:
    """How an index continues a policy. Instances are stored in the marker of a rebuild.

    `states`: the state at whose start it continues, followed by those that can come after it.
    `is_default_state`: ISM starts there by itself.
    `skips_rollover`: it is not a write index, so the policy's rollover action would fail.
    """

    policy: str
    states: Sequence[str]
    is_default_state: bool
    skips_rollover: bool

    def is_reached(self, position: IsmPosition | None) -> bool:
        """Return whether an index with this position has been resumed, or has even advanced since."""
        if position is None or position.policy != self.policy:
            return False
        return position.is_completed or position.state in self.states
