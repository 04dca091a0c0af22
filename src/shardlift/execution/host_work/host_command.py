"""Host operations that the user's script performs (`--host-command`). It is run once for each action."""

from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime, timedelta

from shardlift.config.state_dir import load_state_dir_id
from shardlift.errors import EngineError, SameNameError
from shardlift.execution.context import StepContext, StepFailedError, StepResult
from shardlift.execution.host_work.external import (
    ExternalOperations,
    check_node_rejoined,
    fetch_members_if_reachable,
    has_node_stopped,
)
from shardlift.execution.nodes.join_wait import JOIN_POLL_INTERVAL_S, wait_for_new_member
from shardlift.execution.nodes.missing_member import require_no_cluster_uuid_mismatch
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model.observation import Members
from shardlift.model.sub_step import STOPPING
from shardlift.planning.rejection import is_bootstrap_impossible
from shardlift.processes.subprocesses import run_program
from shardlift.store.encryption import EncryptionError

# Progress keys while the script runs: the state directory ID of the server that runs it, and its deadline. If that
# server is lost, the script keeps running, and only a server with the same state directory can see it exit.
_STATE_DIR_KEY = "program_home"
_DEADLINE_KEY = "program_until"
# The maximum clock difference between two machines.
_MAX_CLOCK_SKEW_S = 30
# Evidence of a rejection: the canary would not form its own cluster if it started with an empty data path.
CANNOT_BOOTSTRAP = "cannot_bootstrap"


def get_host_command_progress(progress: Mapping[str, object]) -> Mapping[str, object]:
    """Extract the host command's state directory and deadline from a sub-step's progress data.

    These are needed after an interruption, because the command may still be running.
    """
    return {key: progress[key] for key in (_STATE_DIR_KEY, _DEADLINE_KEY) if key in progress}


class HostCommandOperations(ExternalOperations):
    """Implements `HostOperations` by running the user's script."""

    async def backup(self, ctx: StepContext) -> StepResult:
        """Run the script's `fetch` action if the task is a canary rejection.

        For other tasks, this does nothing. Exit code 0 does not prove that the script supports rejections, because a
        script may ignore unknown actions.
        """
        if ctx.rejected_task_id is None:
            return await super().backup(ctx)
        evidence = await _run_host_command(ctx, "fetch")
        with suppress(EngineError):
            evidence[CANNOT_BOOTSTRAP] = is_bootstrap_impossible(
                await ctx.engine.observe(readiness=True), ctx.node.name
            )
        return StepResult("Your script exited with code 0 for fetch. It must also implement reject.", evidence)

    async def stop(self, ctx: StepContext) -> StepResult:
        evidence = await _run_host_command(ctx, "stop")
        async for _ in ctx.poll_until_timeout(ctx.settings.stop_timeout_s):
            if await has_node_stopped(ctx, await _fetch_members(ctx)):
                return StepResult("Your script stopped the node.", evidence)
        raise StepFailedError(
            f"your script succeeded, but {quote_name(ctx.node.name)} is still in the cluster after "
            f"{ctx.settings.stop_timeout_s:.0f} s",
            remedy="run the script manually with SHARDLIFT_ACTION=stop to see what it does, then try again",
        )

    async def run_script_and_reboot(self, ctx: StepContext) -> StepResult:
        wanted = {"run": bool(ctx.policy.script), "reboot": ctx.policy.reboot}
        return StepResult(
            "Your script ran while the node was stopped.",
            {action: await _run_host_command(ctx, action) for action, requested in wanted.items() if requested},
        )

    async def replace(self, ctx: StepContext) -> StepResult:
        if ctx.rejected_task_id is not None:  # `install` would keep the data of the new version
            return StepResult("Your script exited with code 0 for reject.", await _run_host_command(ctx, "reject"))
        return StepResult(f"Your script installed {ctx.image.reference}.", await _run_host_command(ctx, "install"))

    async def reinstall(self, ctx: StepContext) -> None:
        """Stop, install and start a node that is not in the cluster. Raises StepFailedError."""
        await _run_host_command(ctx, "stop")
        await _run_host_command(ctx, "install")
        await self.start(ctx)

    async def start(self, ctx: StepContext) -> StepResult:
        evidence = await _run_host_command(ctx, "start")
        timeout_s = ctx.settings.boot_timeout_s
        member = None
        async for _ in ctx.poll_until_timeout(timeout_s, pause_last_s=JOIN_POLL_INTERVAL_S):
            members = await _fetch_members(ctx)
            member = (members or Members()).details.get(ctx.node.name)
            if result := await check_node_rejoined(ctx, member):
                return StepResult(result.desc, evidence)
            await require_no_cluster_uuid_mismatch(ctx.engine, [] if member else [ctx.node])
            await wait_for_new_member(ctx, members)
        state = "did not rejoin" if member is None else f"rejoined running {member.engine} {member.version}"
        raise StepFailedError(
            f"your script started the node, but it {state} within {timeout_s:.0f} s",
            evidence=evidence,
            remedy=f"check the node's log, start it with {ctx.image.reference}, then try again",
        )


async def _fetch_members(ctx: StepContext) -> Members | None:
    try:
        return await fetch_members_if_reachable(ctx)
    except SameNameError as error:  # a script cannot rename a node
        raise StepFailedError(error.message, remedy=advise("{}; then try again", error.remedy)) from None


async def _run_host_command(ctx: StepContext, action: str) -> dict[str, object]:
    """Run the host command for this node, and return its exit code and duration. Raises StepFailedError."""
    try:
        command = await ctx.read_host_command(ctx.policy)
    except EncryptionError as error:
        raise StepFailedError(error.message, remedy=error.remedy or "") from None
    state_dir_id = load_state_dir_id(ctx.settings.home)
    if ctx.host_command_progress.get(_STATE_DIR_KEY, state_dir_id) != state_dir_id:
        await _wait_for_orphaned_command(ctx)
    timeout_s = ctx.settings.host_command_timeout_s
    description = f"your script {command[0]} to {action} the node"
    stopping = {STOPPING: True} if action == "stop" else {}
    while True:  # after a suspension, the recorded deadline could pass while the script is still running
        start_s, until = ctx.clock.elapsed_s(), ctx.clock.now() + timedelta(seconds=timeout_s + _MAX_CLOCK_SKEW_S)
        await ctx.report(
            {"waiting_for": description, _STATE_DIR_KEY: state_dir_id, _DEADLINE_KEY: until.isoformat(), **stopping}
        )
        was_outdated = ctx.stop_guard is not None and await ctx.stop_guard.renew()
        if not was_outdated and ctx.clock.elapsed_s() - start_s < _MAX_CLOCK_SKEW_S / 2:
            break
    log_dir = ctx.settings.home / "host-commands"
    log_dir.mkdir(mode=0o700, exist_ok=True)
    environment = {
        "SHARDLIFT_ACTION": action,
        "SHARDLIFT_CLUSTER": ctx.cluster.name,
        "SHARDLIFT_NODE": ctx.node.name,
        "SHARDLIFT_ADDRESS": ctx.node.address,
        "SHARDLIFT_ENGINE": str(ctx.image.engine),
        "SHARDLIFT_VERSION": str(ctx.image.version),
        "SHARDLIFT_SCRIPT": ctx.policy.script,
        "SHARDLIFT_HOST_NAME": "" if ctx.plan.host is None else ctx.plan.host.name,
        "SHARDLIFT_ZONE": ctx.target_zone,
    }
    ctx.check_lease()
    try:
        result = await run_program(
            command, log_dir / f"{ctx.node.id}.log", timeout_s=timeout_s, environment=environment
        )
    except OSError as error:
        raise StepFailedError(
            f"Shardlift cannot run {command[0]}: {error.strerror or error}",
            remedy=advise("make it executable for the user that runs `shardlift serve`, then try again"),
        ) from None
    await ctx.output.add(result.lines)
    evidence = {"action": action, **result.evidence}
    if result.code != 0:
        end = "timed out" if result.code is None else f"exited with code {result.code}"
        raise StepFailedError(
            f"your script {command[0]} failed to {action} {quote_name(ctx.node.name)}: it {end}",
            evidence=evidence,
            remedy=ctx.output.extend_remedy("fix the cause, then try again: Shardlift runs the script again"),
        )
    await ctx.report({"waiting_for": "the cluster to reflect your script's change", **stopping})
    return evidence


async def _wait_for_orphaned_command(ctx: StepContext) -> None:
    """Wait until the deadline of an orphaned host command has passed.

    The Shardlift server that started the command has stopped, but the command may still be running. Running it twice
    concurrently could break the host.
    """
    until = datetime.fromisoformat(str(ctx.host_command_progress[_DEADLINE_KEY]))
    reason = f"your script, which was started by a server that has since stopped: it may run until {until:%H:%M:%S} UTC"
    await ctx.report({"waiting_for": reason, **ctx.host_command_progress})
    async for _ in ctx.poll_until_timeout((until - ctx.clock.now()).total_seconds()):
        pass
