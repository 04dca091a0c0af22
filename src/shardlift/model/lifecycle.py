"""The state of a cluster's lifecycle and snapshot policies.

Elasticsearch runs them with ILM and SLM, and OpenSearch with Index State Management (ISM) and Snapshot Management (SM).
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field

_AGE = re.compile(r"(\d{1,18})(d|h|m|s|ms|micros|nanos)?")
_UNIT_MS = {"d": 86_400_000, "h": 3_600_000, "m": 60_000, "s": 1000, "ms": 1}

ISM_CONFIG_INDEX = ".opendistro-ism-config"
"""The index in which ISM stores its policies. The cluster state lists it even if the account may not read it."""
ISM_ENABLED = "plugins.index_state_management.enabled"
POLICY_ERRORS = "policy_errors"
"""The evidence key of a task's last sub-step that lists the `PolicyError`s which appeared during the task."""


@dataclass(frozen=True, slots=True)
class PolicyError:
    """An index whose policy has failed in its latest attempt, or cannot continue. `step` is the failed action.

    `is_stalled`: the policy reports no failure, but waits for a condition that can never be met.
    `is_overdue`: the action's timeout has passed, so ISM fails it at its next run.
    `is_retried`: the engine repeats the step by itself, and refuses a retry by hand for some or all of that time.
    `is_disabled`: the index's ISM job is disabled, although it reports no failure.

    The last three fields can change while the problem lasts, so they do not make it a different error.
    """

    index: str
    step: str
    is_ism: bool = False
    is_stalled: bool = False
    is_overdue: bool = False
    is_retried: bool = field(default=False, compare=False)
    is_disabled: bool = field(default=False, compare=False)
    cause: str = field(default="", compare=False)


@dataclass(frozen=True, slots=True)
class ActionTimeout:
    """The time at which a running ISM action fails, in epoch milliseconds. It also passes while ISM is idle."""

    index: str
    action: str
    at_ms: int


@dataclass(frozen=True, slots=True)
class ReadFailure:
    """Why a status is unknown. `is_denied`: the account lacks a permission."""

    cause: str
    is_denied: bool = False


@dataclass(frozen=True, slots=True)
class SnapshotPolicy:
    """An SLM or SM policy.

    `failure`: why its last run has failed, or empty if it has not.
    `is_deletion`: that run should have deleted old snapshots.
    `original`: the definition of an SLM policy before a restore paused it.
    """

    name: str
    is_enabled: bool = True
    failure: str = ""
    is_deletion: bool = False
    original: Mapping[str, object] | None = None


@dataclass(frozen=True, slots=True)
class ScheduleStatus:
    """What the snapshot policies report about themselves.

    `is_stopped`: an operator has stopped SLM.
    `unknown`: set if there may be further policies, or failures that could not be read.
    """

    policies: tuple[SnapshotPolicy, ...] = ()
    is_stopped: bool = False
    unknown: ReadFailure | None = None


@dataclass(frozen=True, slots=True)
class PolicyStatus:
    """What the policies report about themselves.

    `uses_ism`: the cluster has ISM policies.
    `errors`: None if they could not be read. `unknown` then has the reason.
    `is_stopped`: an operator has stopped ILM, or disabled ISM.
    `timeouts`: the running ISM actions that have one.
    `ism_actions`: the names of the actions in each managed index's ISM policy, or None if they were not read.
    `hidden`: the indices whose policy status the engine has omitted, because the account lacks a permission.
    `managed`: the number of indices that are known to have a policy.
    `missing`: the policy of each index for which it does not exist. ILM stops there, but ISM continues with a copy.
    """

    uses_ism: bool = False
    errors: tuple[PolicyError, ...] | None = ()
    is_stopped: bool = False
    timeouts: tuple[ActionTimeout, ...] = ()
    ism_actions: Mapping[str, tuple[str, ...]] | None = None
    hidden: tuple[str, ...] = ()
    managed: int = 0
    missing: Mapping[str, str] = field(default_factory=dict)
    unknown: ReadFailure | None = None
    schedules: ScheduleStatus = ScheduleStatus()

    @property
    def failed_indices(self) -> frozenset[str]:
        """The indices that are stuck in their policy."""
        return frozenset(error.index for error in self.errors or ()).union(() if self.uses_ism else self.missing)

    @classmethod
    def from_read_failure(cls, failure: ReadFailure) -> PolicyStatus:
        return cls(errors=None, unknown=failure, schedules=ScheduleStatus(unknown=failure))

    def condense(self) -> PolicyStatus:
        """Return the part that is stored with a plan, to tell later which errors are new."""
        errors = self.errors and tuple(PolicyError(error.index, error.step, error.is_ism) for error in self.errors)
        return PolicyStatus(self.uses_ism, errors, self.is_stopped)


def is_named_after(index: str, source: str) -> bool:
    """Return whether the index has a name that ILM would give to a replacement of `source`: that name with a prefix."""
    return index.endswith(f"-{source}")


def parse_ms(value: str) -> int:
    """Parse a number with an optional time unit into milliseconds. Return 0 if it is invalid."""
    match = _AGE.fullmatch(value)
    return int(match[1]) * _UNIT_MS.get(match[2] or "ms", 0) if match else 0
