"""Validation of the request options that conflict with a full-cluster restart."""

from shardlift.errors import UsageError
from shardlift.model import Policy, Strategy


def validate_full_restart_options(policy: Policy, strategy: Strategy | None = None, batch_size: int = 1) -> None:
    """Raise UsageError if a full-cluster restart is combined with an option that needs other nodes to keep running."""
    if not policy.downtime:
        return
    if policy.canary:
        raise _make_conflict_error("canary", "true", "there can be no canary")
    if strategy is not None and strategy.needs_evacuation:
        raise _make_conflict_error("strategy", str(strategy), "no node is left to receive shard copies")
    if batch_size > 1:
        raise _make_conflict_error("batch_size", batch_size, "there are no batches")


def _make_conflict_error(name: str, value: object, reason: str) -> UsageError:
    return UsageError(
        f"a full-cluster restart stops all nodes together, so {reason}",
        field=name,
        value=value,
        remedy=f"omit --{name.replace('_', '-')} or --downtime",
    )
