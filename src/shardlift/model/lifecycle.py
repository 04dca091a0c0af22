"""The state of a cluster's lifecycle policies: ILM on Elasticsearch, and Index State Management (ISM) on OpenSearch."""

from dataclasses import dataclass

ISM_CONFIG_INDEX = ".opendistro-ism-config"
"""The index in which ISM stores its policies. The cluster state lists it even if the account may not read it."""
POLICY_ERRORS = "policy_errors"
"""The evidence key of a task's last sub-step that lists the `PolicyError`s which appeared during the task."""


@dataclass(frozen=True, slots=True)
class PolicyError:
    """An index whose policy has failed, and waits for a retry. `step` is the failed step or action.

    `is_stalled`: the policy reports no failure, but waits for a condition that can never be met.
    """

    index: str
    step: str
    is_ism: bool = False
    is_stalled: bool = False


@dataclass(frozen=True, slots=True)
class PolicyStatus:
    """What the policies report about themselves.

    `uses_ism`: the cluster has ISM policies.
    `errors`: None if they could not be read.
    `is_stopped`: an operator has stopped ILM.
    """

    uses_ism: bool = False
    errors: tuple[PolicyError, ...] | None = ()
    is_stopped: bool = False

    @property
    def failed_indices(self) -> frozenset[str]:
        return frozenset(error.index for error in self.errors or ())


def is_named_after(index: str, source: str) -> bool:
    """Return whether the index has a name that ILM would give to a replacement of `source`: that name with a prefix."""
    return index.endswith(f"-{source}")
