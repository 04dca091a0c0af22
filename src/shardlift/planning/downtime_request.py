"""Validation of the request options that conflict with a full-cluster restart."""

from __future__ import annotations

from shardlift.errors import UsageError
from shardlift.model import Policy, Strategy


def require_fitting(policy: Policy, strategy: Strategy | None = None, batch_size: int = 1) -> None:
    """Raise UsageError if a full-cluster restart is combined with an option that needs other nodes to keep running."""
    if not policy.downtime:
        return
    if policy.canary:
        raise _not_with_downtime("canary", "true", "there can be no canary")
    if strategy is not None and strategy.empties:
        raise _not_with_downtime("strategy", str(strategy), "no node is left to receive shard copies")
    if batch_size > 1:
        raise _not_with_downtime("batch_size", batch_size, "there are no batches")


def _not_with_downtime(name: str, value: object, because: str) -> UsageError:
    return UsageError(
        f"a full-cluster restart stops all nodes together, so {because}",
        field=name,
        value=value,
        remedy=f"omit --{name.replace('_', '-')} or --downtime",
    )
