"""The state of a cluster's lifecycle policies: ILM on Elasticsearch, and Index State Management (ISM) on OpenSearch."""

import re
from collections.abc import Mapping
from dataclasses import dataclass

_AGE = re.compile(r"(\d{1,18})(d|h|m|s|ms|micros|nanos)?")
_UNIT_MS = {"d": 86_400_000, "h": 3_600_000, "m": 60_000, "s": 1000, "ms": 1}

ISM_CONFIG_INDEX = ".opendistro-ism-config"
"""The index in which ISM stores its policies. The cluster state lists it even if the account may not read it."""
POLICY_ERRORS = "policy_errors"
"""The evidence key of a task's last sub-step that lists the `PolicyError`s which appeared during the task."""


@dataclass(frozen=True, slots=True)
class PolicyError:
    """An index whose policy has failed, and waits for a retry. `step` is the failed step or action.

    `is_stalled`: the policy reports no failure, but waits for a condition that can never be met.
    `is_overdue`: the action's timeout has passed, so ISM fails it at its next run.
    """

    index: str
    step: str
    is_ism: bool = False
    is_stalled: bool = False
    is_overdue: bool = False


@dataclass(frozen=True, slots=True)
class ActionTimeout:
    """The time at which a running ISM action fails, in epoch milliseconds. It also passes while ISM is idle."""

    index: str
    action: str
    at_ms: int


@dataclass(frozen=True, slots=True)
class PolicyStatus:
    """What the policies report about themselves.

    `uses_ism`: the cluster has ISM policies.
    `errors`: None if they could not be read.
    `is_stopped`: an operator has stopped ILM.
    `timeouts`: the running ISM actions that have one.
    `ism_actions`: the names of the actions in each managed index's ISM policy, or None if they were not read.
    `hidden`: the indices whose policy status the engine has omitted, because the account lacks a permission.
    """

    uses_ism: bool = False
    errors: tuple[PolicyError, ...] | None = ()
    is_stopped: bool = False
    timeouts: tuple[ActionTimeout, ...] = ()
    ism_actions: Mapping[str, tuple[str, ...]] | None = None
    hidden: tuple[str, ...] = ()

    @property
    def failed_indices(self) -> frozenset[str]:
        return frozenset(error.index for error in self.errors or ())


def is_named_after(index: str, source: str) -> bool:
    """Return whether the index has a name that ILM would give to a replacement of `source`: that name with a prefix."""
    return index.endswith(f"-{source}")


def parse_ms(value: str) -> int:
    """Parse a number with an optional time unit into milliseconds. Return 0 if it is invalid."""
    match = _AGE.fullmatch(value)
    return int(match[1]) * _UNIT_MS.get(match[2] or "ms", 0) if match else 0
