"""The controls that keep a job from starting its next hop or index: a pause, its windows and its gates."""

from dataclasses import replace

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.execution.gates import describe_closed_gates, find_hold, find_unmet_gate_conditions
from shardlift.jobs.context import RETRY_DELAY_S, JobContext
from shardlift.model import Gates, Observation, Wait, WaitKind, make_pause_wait
from shardlift.model.job import Job

_CLOSED_SINCE = "closed_since"  # an evidence key


class JobHeldError(Exception):
    """Raised when a job's controls stop it. `job` has the controls that were seen."""

    def __init__(self, job: Job, wait: Wait) -> None:
        super().__init__(wait.reason)
        self.job = job
        self.wait = wait


async def raise_if_paused(ctx: JobContext, job: Job) -> None:
    """Raise JobHeldError if the job is paused, and AbortedError if it was aborted."""
    if (current := await ctx.reload(job)).paused:
        raise JobHeldError(current, make_pause_wait(ctx.cluster.name))


async def require_rebuild_allowed(ctx: JobContext, job: Job) -> None:
    """Raise JobHeldError unless the rebuild of a further index can start now. Raises AbortedError."""
    current = await _require_open_window(ctx, job)
    measured = None
    while (gates := current.request.policy.gates) is not None and gates != measured:  # an operator may change them
        if wait := await _measure_gates(ctx, current, gates):
            raise JobHeldError(current, wait)
        current, measured = await _require_open_window(ctx, job), gates
    if current.at_rest:
        await ctx.journal.mark_job_active(job.id)


async def _require_open_window(ctx: JobContext, job: Job) -> Job:
    current = await ctx.reload(job)
    if wait := find_hold(ctx.cluster.name, current.request.policy, ctx.get_time_from_now(0), is_paused=current.paused):
        raise JobHeldError(current, wait)
    return current


async def _measure_gates(ctx: JobContext, job: Job, gates: Gates) -> Wait | None:
    """Return the wait at closed gates. A job cannot be retried, so `on_breach=fail` pauses it too."""
    async with ctx.admission.backend.open_engine(ctx.cluster) as engine:
        before = await _observe(engine)
        await engine.clock.sleep(ctx.admission.settings.gate_interval_s)
        findings = find_unmet_gate_conditions(gates, before, await _observe(engine))
    if not findings:
        return None
    since, duration = ctx.measure_wait(job, _CLOSED_SINCE)
    wait = describe_closed_gates(ctx.cluster.name, gates, findings, duration.total_seconds())
    if wait.kind is WaitKind.PAUSE:
        return wait
    return replace(wait, evidence={**wait.evidence, _CLOSED_SINCE: since}, until=ctx.get_time_from_now(RETRY_DELAY_S))


async def _observe(engine: Engine) -> Observation | EngineError:
    try:
        return await engine.observe()
    except EngineError as error:
        return error
