"""The lifecycle policies that have failed during a task."""

from __future__ import annotations

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.model import EngineKind, Plan
from shardlift.model.lifecycle import PolicyError


async def fetch_new_policy_errors(engine: Engine, kind: EngineKind, plan: Plan) -> tuple[PolicyError, ...]:
    """Return the indices whose policy is in an error step that it was not in before the task.

    The result is empty if either state is unknown, for example because the account may not read it.
    """
    if plan.policies is None or plan.policies.errors is None:
        return ()
    try:
        errors = (await engine.fetch_policy_status(kind)).errors or ()
    except EngineError:
        return ()
    return tuple(sorted(set(errors) - set(plan.policies.errors), key=lambda error: error.index))
