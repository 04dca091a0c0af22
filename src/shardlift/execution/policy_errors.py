"""The lifecycle policies that have failed during a task, or that it has left unable to continue."""

from contextlib import suppress

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.model import EngineKind, Plan
from shardlift.model.lifecycle import PolicyError
from shardlift.planning.lifecycle_work import find_stalled_shrinks


async def fetch_new_policy_errors(engine: Engine, kind: EngineKind, plan: Plan) -> tuple[PolicyError, ...]:
    """Return the indices whose policy has failed since the start of the task, has stalled, or is overdue.

    Error steps are omitted if either state is unknown, for example because the account may not read it.
    """
    if plan.policies is None:
        return ()
    errors: set[PolicyError] = set()
    if plan.policies.errors is not None:
        with suppress(EngineError):
            status, now_ms = await engine.fetch_policy_status(kind), engine.clock.now().timestamp() * 1000
            errors = set(status.errors or ()) - set(plan.policies.errors)
            # ISM has only just become active again, and fails these at its next run.
            overdue = (timeout for timeout in status.timeouts if timeout.at_ms < now_ms)
            errors |= {PolicyError(entry.index, entry.action, is_ism=True, is_overdue=True) for entry in overdue}
    if plan.policies.uses_ism:
        with suppress(EngineError):
            stalled = find_stalled_shrinks(await engine.observe())
            errors |= {PolicyError(name, "shrink", is_ism=True, is_stalled=True) for name in stalled}
    return tuple(sorted(errors, key=lambda error: (error.index, error.is_stalled)))
