"""Host operations that the user's script performs (`--host-command`). It is run once for each action."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime, timedelta

from shardlift.config.home import home_id
from shardlift.errors import EngineError, SameNameError
from shardlift.execution.context import Outcome, StepContext, StepFailedError
from shardlift.execution.host_work.by_others import ByOthers, arrival, is_gone, members_of
from shardlift.execution.nodes.joining import JOIN_PAUSE_S, another_joins
from shardlift.execution.nodes.missing_member import require_not_stray
from shardlift.model import NodeSeen
from shardlift.model.sub_step import STOPPING
from shardlift.planning.rejection import cannot_bootstrap
from shardlift.system.program import run_program, said
from shardlift.text.printed import named
from shardlift.text.remedy import advise

# Progress keys while the script runs: the state directory ID of the server that runs it, and its deadline. If that
# server is lost, the script keeps running, and only a server with the same state directory can see it exit.
_HOME, _UNTIL = "program_home", "program_until"
# The maximum clock difference between two machines.
_CLOCKS_S = 30
# Evidence of a rejection: the canary would not form its own cluster if it started with an empty data path.
CANNOT_BOOTSTRAP = "cannot_bootstrap"


def program_in(progress: Mapping[str, object]) -> Mapping[str, object]:
    """Extract the details of a possibly still running host command from an interrupted sub-step's progress."""
    return {key: progress[key] for key in (_HOME, _UNTIL) if key in progress}


class ByProgram(ByOthers):
    """Implements `HostWork` by running the user's script."""

    async def backup(self, ctx: StepContext) -> Outcome:
        """Run the script's `fetch` action for a rejection; otherwise do nothing.

        Exit code 0 does not prove that the script supports rejections, because it may ignore unknown actions.
        """
        if ctx.rejects is None:
            return await super().backup(ctx)
        evidence = await _run(ctx, "fetch")
        with suppress(EngineError):
            evidence[CANNOT_BOOTSTRAP] = cannot_bootstrap(await ctx.engine.observe(readiness=True), ctx.node.name)
        return Outcome("Your script exited with code 0 for fetch. It must also implement reject.", evidence)

    async def stop(self, ctx: StepContext) -> Outcome:
        evidence = await _run(ctx, "stop")
        async for _ in ctx.rounds(ctx.settings.stop_timeout_s):
            if await is_gone(ctx, await _members(ctx)):
                return Outcome("Your script stopped the node.", evidence)
        raise StepFailedError(
            f"your script succeeded, but {named(ctx.node.name)} is still in the cluster after "
            f"{ctx.settings.stop_timeout_s:.0f} s",
            remedy="run the script manually with SHARDLIFT_ACTION=stop to see what it does, then try again",
        )

    async def script_and_reboot(self, ctx: StepContext) -> Outcome:
        wanted = {"run": bool(ctx.policy.script), "reboot": ctx.policy.reboot}
        return Outcome(
            "Your script ran while the node was stopped.",
            {action: await _run(ctx, action) for action, asked in wanted.items() if asked},
        )

    async def replace(self, ctx: StepContext) -> Outcome:
        if ctx.rejects is not None:  # `install` would keep the data of the new version
            return Outcome("Your script exited with code 0 for reject.", await _run(ctx, "reject"))
        return Outcome(f"Your script installed {ctx.image.reference}.", await _run(ctx, "install"))

    async def reinstall(self, ctx: StepContext) -> None:
        """Stop, install and start a node that is not in the cluster. Raises StepFailedError."""
        await _run(ctx, "stop")
        await _run(ctx, "install")
        await self.start(ctx)

    async def start(self, ctx: StepContext) -> Outcome:
        evidence, limit_s, member = await _run(ctx, "start"), ctx.settings.boot_timeout_s, None
        async for _ in ctx.rounds(limit_s, pause_last_s=JOIN_PAUSE_S):
            members = await _members(ctx)
            member = (members or {}).get(ctx.node.name)
            if back := await arrival(ctx, member):
                return Outcome(back.desc, evidence)
            await require_not_stray(ctx.engine, [] if member else [ctx.node])
            await another_joins(ctx, members)
        state = "did not rejoin" if member is None else f"rejoined running {member.engine} {member.version}"
        raise StepFailedError(
            f"your script started the node, but it {state} within {limit_s:.0f} s",
            evidence=evidence,
            remedy=f"check the node's log, start it with {ctx.image.reference}, then try again",
        )


async def _members(ctx: StepContext) -> Mapping[str, NodeSeen] | None:
    try:
        return await members_of(ctx)
    except SameNameError as error:  # a script cannot rename a node
        raise StepFailedError(error.message, remedy=advise("{}; then try again", error.remedy)) from None


async def _run(ctx: StepContext, action: str) -> dict[str, object]:
    """Run the host command for this node, and return its exit code, duration and output. Raises StepFailedError."""
    command, home = ctx.policy.host_command, home_id(ctx.settings.home)
    if ctx.other_program.get(_HOME, home) != home:
        await _wait_for_other(ctx)
    limit_s = ctx.settings.host_command_timeout_s
    what = f"your script {command[0]} to {action} the node"
    stopping = {STOPPING: True} if action == "stop" else {}
    while True:  # after a suspension, the recorded deadline could pass while the script is still running
        begun_s, until = ctx.clock.elapsed_s(), ctx.clock.now() + timedelta(seconds=limit_s + _CLOCKS_S)
        await ctx.report({"waiting_for": what, _HOME: home, _UNTIL: until.isoformat(), **stopping})
        if not await ctx.recheck_stop() and ctx.clock.elapsed_s() - begun_s < _CLOCKS_S / 2:
            break
    folder = ctx.settings.home / "host-commands"
    folder.mkdir(mode=0o700, exist_ok=True)
    environment = {
        "SHARDLIFT_ACTION": action,
        "SHARDLIFT_CLUSTER": ctx.cluster.name,
        "SHARDLIFT_NODE": ctx.node.name,
        "SHARDLIFT_ADDRESS": ctx.node.address,
        "SHARDLIFT_ENGINE": str(ctx.image.engine),
        "SHARDLIFT_VERSION": str(ctx.image.version),
        "SHARDLIFT_SCRIPT": ctx.policy.script,
        "SHARDLIFT_HOST_NAME": "" if ctx.plan.host is None else ctx.plan.host.name,
        "SHARDLIFT_ZONE": ctx.zone,
    }
    ctx.check_lease()
    try:
        ended = await run_program(command, folder / f"{ctx.node.id}.log", timeout_s=limit_s, environment=environment)
    except OSError as error:
        raise StepFailedError(
            f"Shardlift cannot run {command[0]}: {error.strerror or error}",
            remedy=advise("make it executable for the user that runs `shardlift serve`, then try again"),
        ) from None
    evidence = {"action": action, **ended.evidence}
    if ended.code != 0:
        end = "timed out" if ended.code is None else f"exited with code {ended.code}"
        raise StepFailedError(
            f"your script {command[0]} failed to {action} {named(ctx.node.name)}: it {end}{said(ended.output)}",
            evidence=evidence,
            remedy="fix the cause, then try again: Shardlift runs the script again",
        )
    await ctx.report({"waiting_for": "the cluster to reflect your script's change", **stopping})
    return evidence


async def _wait_for_other(ctx: StepContext) -> None:
    """Wait out the deadline of a script started by a lost server, because two concurrent runs could break the host."""
    until = datetime.fromisoformat(str(ctx.other_program[_UNTIL]))
    reason = f"your script, which was started by a server that has since stopped: it may run until {until:%H:%M:%S} UTC"
    await ctx.report({"waiting_for": reason, **ctx.other_program})
    async for _ in ctx.rounds((until - ctx.clock.now()).total_seconds()):
        pass
