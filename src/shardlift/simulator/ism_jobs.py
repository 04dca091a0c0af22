"""The documents in which the simulated ISM plugin keeps its policies and the progress of each index."""

from dataclasses import dataclass
from typing import Any

IsmBody = dict[str, Any]


@dataclass(frozen=True, slots=True)
class IsmPolicyDocument:
    """A version of a policy. `body` is what a response has under `policy`."""

    body: IsmBody
    seq_no: int

    def get_state(self, name: str) -> IsmBody:
        state: IsmBody = next(state for state in self.body["states"] if state["name"] == name)
        return state


@dataclass(slots=True)
class IsmJob:
    """A managed index. It keeps the version of its policy. Times are in epoch milliseconds.

    `first_state`: where a `change_policy` request wants it to start, or empty.
    `state`: empty until its first run.
    `action_number`: None until an action has started in the state, and -1 for the transitions.
    """

    policy: IsmPolicyDocument
    first_state: str = ""
    state: str = ""
    state_ms: int = 0
    transition_to: str = ""
    action: str = ""
    action_number: int | None = None
    action_ms: int | None = None
    step: str = ""
    step_status: str = ""
    retries: int = 0
    retry_ms: int = 0
    message: str = ""
    has_failed: bool = False
    is_completed: bool = False
