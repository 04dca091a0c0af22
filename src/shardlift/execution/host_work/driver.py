"""Host operations that Shardlift performs itself: over SSH, locally or in the simulator."""

from dataclasses import replace

from shardlift.errors import DriverError
from shardlift.execution.context import BOOT_POLL_INTERVAL_S, StepContext, StepFailedError, StepResult
from shardlift.execution.host_work.recovery_note import build_recovery_note
from shardlift.execution.nodes.missing_plugins import find_missing_plugins
from shardlift.execution.nodes.node_watch import FIX_LOGGED_ERROR, NodeWatch
from shardlift.execution.nodes.process_exit import make_engine_exit_error
from shardlift.execution.nodes.spare_nodes import take_over_spare_node_data
from shardlift.execution.nodes.versions import start_planned_version
from shardlift.hosts.guards import StopWait
from shardlift.hosts.protocol import StopResult
from shardlift.hosts.ssh.scripts import load_script
from shardlift.messages.formatting import pluralize
from shardlift.messages.quoting import quote_name
from shardlift.model import Health, SubStep
from shardlift.model.sub_step import STOPPING
from shardlift.model.task import INCONCLUSIVE_REHEARSAL
from shardlift.processes.subprocesses import OUTPUT_QUOTE
from shardlift.timing.deadlines import POLL_IDLE_FACTOR

_PROCESS_POLL_INTERVAL_S = 2.0  # each check takes CPU time from the booting engine


class DriverOperations:
    """Implements `HostOperations` with driver calls.

    The host records which operations it has completed for the task.
    """

    async def backup(self, ctx: StepContext) -> StepResult:
        ctx.check_lease()
        backup = await ctx.driver.back_up_config(ctx.node, task_id=ctx.task_id)
        plugins = [f"{plugin.name} {plugin.version}" for plugin in backup.plugins]
        evidence: dict[str, object] = {"digest": backup.digest, "plugins": plugins}
        host = ctx.plan.host
        if host is not None and host.address != ctx.node.address:  # copy any edits made since the task started
            doubt = await ctx.machine_driver.prepare_new_host(
                ctx.node, host, task_id=ctx.task_id, zone=ctx.plan.to_zone
            )
            evidence |= {INCONCLUSIVE_REHEARSAL: doubt} if doubt else {}
        content = f"{pluralize(len(backup.files), 'file')} and {pluralize(len(plugins), 'plugin name')}"
        return StepResult(f"Backed up {content}, sha256 {backup.digest[:12]}.", evidence)

    async def stop(self, ctx: StepContext) -> StepResult:
        await confirm_data_paths(ctx)
        await ctx.dependent_units.record(ctx.task_id, ctx.node, needs_all_nodes=ctx.policy.downtime)
        await _write_recovery_note(ctx)
        if not ctx.is_restart and (ctx.policy.downtime or ctx.image.version.major != ctx.cluster.version.major):
            ctx.check_lease()
            await ctx.driver.stop_dashboards()
        stopped = await _stop_engine(ctx)
        evidence: dict[str, object] = {"killed": stopped.killed, "took_s": round(stopped.took_s, 3)}
        if stopped.already_done:
            return StepResult("The engine process had already exited.", evidence)
        if stopped.killed:
            return StepResult(
                f"The engine did not exit within {ctx.settings.stop_timeout_s:.0f} s of SIGTERM, and was killed.",
                evidence,
            )
        return StepResult(f"The engine process exited {stopped.took_s:.1f} s after SIGTERM.", evidence)

    async def run_script_and_reboot(self, ctx: StepContext) -> StepResult:
        evidence: dict[str, object] = {}
        done = []
        if ctx.policy.script:
            evidence = await _run_script(ctx)
            done.append(f"Your script {ctx.policy.script} succeeded after {evidence['took_s']} s.")
        if ctx.policy.reboot:
            start_s = ctx.clock.elapsed_s()
            await ctx.report({"waiting_for": "the host to reboot"})
            ctx.check_lease()
            await ctx.machine_driver.reboot(ctx.node, task_id=ctx.task_id, timeout_s=ctx.settings.reboot_timeout_s)
            evidence["reboot_s"] = round(ctx.clock.elapsed_s() - start_s, 3)
            done.append("The host rebooted.")
        return StepResult(" ".join(done), evidence)

    async def replace(self, ctx: StepContext) -> StepResult:
        if ctx.plan.fresh_data:
            await _require_cluster_not_red(ctx)
        ctx.check_lease()
        if (host := ctx.plan.host) is not None:
            if ctx.node.address != host.address:
                await ctx.machine_driver.set_enabled(ctx.node, task_id=ctx.task_id, enabled=False)
                await ctx.relocate(host.address)
            return StepResult(
                f"The node now runs on {host.name} ({host.address}). Its old host still has the engine and data.",
                {"host": host.name, "address": host.address, "fresh_data": True},
            )
        await confirm_data_paths(ctx)  # a stored task may have stopped the node without this check
        changed = await ctx.driver.switch_image(
            ctx.node, ctx.image, task_id=ctx.task_id, fresh_data=ctx.plan.fresh_data
        )
        engine = f"Installed {ctx.image.reference} ({ctx.image.display_name})"
        if ctx.plan.takes_over:
            await take_over_spare_node_data(ctx)
            return StepResult(
                f"{engine}. The node took over the data directory of the stopped spare node {ctx.plan.spare}.",
                {"image_id": ctx.image.id, "fresh_data": False, "spare": ctx.plan.spare},
            )
        data = "its data path is empty" if ctx.plan.fresh_data else "its data path is unchanged"
        done = "" if changed else " It had already been switched."
        return StepResult(f"{engine}, {data}.{done}", {"image_id": ctx.image.id, "fresh_data": ctx.plan.fresh_data})

    async def restore(self, ctx: StepContext) -> StepResult:
        ctx.check_lease()
        if ctx.plan.host is not None:  # first, so that the task's cleanup cannot remove what the node needs
            await ctx.machine_driver.set_enabled(ctx.node, task_id=ctx.task_id, enabled=True)
        restored = await ctx.driver.restore_config(ctx.node, ctx.image, task_id=ctx.task_id, zone=ctx.plan.to_zone)
        diffs = restored.diffs
        if ctx.plan.host is not None:
            diffs += await ctx.machine_driver.update_seed_hosts(ctx.node, ctx.plan.host, task_id=ctx.task_id)
        parts = [f"{pluralize(len(restored.translated), 'setting')} translated"] if restored.translated else []
        if ctx.plan.host is not None:
            parts.append(f"its address is {ctx.plan.host.address}")
        if ctx.plan.to_zone is not None:
            parts.append(f"its zone is {ctx.plan.to_zone}")
        if diffs and not restored.translated:
            parts.append(f"{pluralize(len(diffs), 'file')} changed")
        parts = parts or ["no settings had to change"]
        if restored.preserved_files:
            parts.append(f"changed files carried over: {', '.join(restored.preserved_files)}")
        parts += restored.notes
        return StepResult(
            f"Restored the configuration: {'; '.join(parts)}.",
            {"translated": list(restored.translated), "kept": list(restored.preserved_files), "diffs": list(diffs)},
        )

    async def verify_plugins(self, ctx: StepContext) -> StepResult:
        installed = await ctx.driver.list_plugins(ctx.node)
        missing = find_missing_plugins(ctx.get_evidence(SubStep.CONFIGURATION_BACKUP), ctx.image, installed)
        if missing:
            raise StepFailedError(
                "the target image is missing plugins that the node had",
                evidence={"missing": missing},
                remedy="use an image that includes them, or remove them from the node's configuration, then try again",
            )
        return StepResult(
            f"{pluralize(len(installed), 'plugin is', 'plugins are')} installed."
            if installed
            else "Not needed: the node has no plugins.",
            {"plugins": [f"{plugin.name} {plugin.version}" for plugin in installed]},
        )

    async def start(self, ctx: StepContext) -> StepResult:
        start_s = ctx.clock.elapsed_s()
        process = await start_planned_version(ctx, ctx.node)
        waiting = {"waiting_for": "the engine to respond over HTTP", "pid": process.pid}
        await ctx.report(waiting)
        watch = NodeWatch(ctx, waiting)
        next_check_s = 0.0
        async for left_s in ctx.poll_until_timeout(ctx.settings.boot_timeout_s, pause_last_s=BOOT_POLL_INTERVAL_S):
            if await ctx.engine.is_reachable(ctx.node.name):
                boot_s = ctx.clock.elapsed_s() - start_s
                return StepResult(
                    f"The engine is running as process {process.pid}, and responded after {boot_s:.1f} s.",
                    {"pid": process.pid, "started_at_s": process.started_at_s, "boot_s": round(boot_s, 3)},
                )
            checked_s = ctx.clock.elapsed_s()
            if left_s and checked_s < next_check_s:
                continue
            alive = await ctx.hosts.find_process(ctx.node) is not None
            next_check_s = checked_s + max(
                _PROCESS_POLL_INTERVAL_S, POLL_IDLE_FACTOR * (ctx.clock.elapsed_s() - checked_s)
            )
            if not alive:
                message = "the engine process exited before it responded"
                remedy = "fix the cause shown in the log, then try again: Shardlift repeats only this sub-step"
                raise await make_engine_exit_error(ctx, ctx.node, message, remedy=remedy, pid=process.pid)
            await watch.read_log([ctx.node])
        if (current := await ctx.hosts.find_process(ctx.node)) is None or current.pid != process.pid:
            message = "the engine process exited before it responded, and its service manager restarted it"
            raise await make_engine_exit_error(
                ctx, ctx.node, message, remedy="fix the cause, then try again", pid=process.pid
            )
        cause = watch.problem and f": {watch.problem}"
        raise StepFailedError(
            f"the engine did not respond within {ctx.settings.boot_timeout_s:.0f} s{cause}",
            evidence={"pid": process.pid, "log": list(await ctx.hosts.read_log_tail(ctx.node))},
            remedy=FIX_LOGGED_ERROR
            if watch.problem
            else "check the log; if the machine is just slow, increase SHARDLIFT_BOOT_TIMEOUT_S, then try again",
        )

    async def finish(self, ctx: StepContext) -> None:
        await confirm_data_paths(ctx)  # data that a stored task has set aside can contain foreign files
        await ctx.driver.discard_old_data(ctx.node, task_id=ctx.task_id)
        ctx.check_lease()
        await ctx.driver.finish_installation(task_id=ctx.task_id, timeout_s=ctx.settings.boot_timeout_s)


async def _stop_engine(ctx: StepContext) -> StopResult:
    timeout_s = ctx.settings.stop_timeout_s

    async def report(wait: StopWait) -> None:
        progress: dict[StopWait, dict[str, object]] = {
            StopWait.CHECKS: {"waiting_for": "the checks before the stop, which are repeated after a delay"},
            StopWait.HOST: {"waiting_for": "the node's host to respond, so that the engine can be stopped"},
            StopWait.EXIT: {
                "waiting_for": f"the engine process to exit; it is killed after {timeout_s:.0f} s",
                STOPPING: True,
            },
        }
        await ctx.report(progress[wait])
        ctx.check_lease()

    await report(StopWait.EXIT)
    if ctx.stop_guard is None:
        return await ctx.driver.stop(ctx.node, timeout_s=timeout_s)
    ctx.stop_guard.report = report
    with ctx.stop_guard.activate():
        return await ctx.driver.stop(ctx.node, timeout_s=timeout_s)


async def confirm_data_paths(ctx: StepContext) -> None:
    """Check that the node's data paths can be emptied safely, and raise DriverError if not.

    This applies only if the plan gives the node empty data paths on its current host.
    """
    if ctx.plan.fresh_data and ctx.plan.host is None:
        node_id = str(ctx.get_evidence(SubStep.SAFETY_CHECK).get("node_id", ""))
        await ctx.driver.confirm_data_paths(ctx.node, task_id=ctx.task_id, node_id=node_id)
        ctx.check_lease()


async def _write_recovery_note(ctx: StepContext) -> None:
    """Write a recovery note to the node's current host and, if it is moving, to its new host.

    The note contains instructions for an operator who finds the node stopped.
    """
    lines = await build_recovery_note(ctx)
    for address in dict.fromkeys((ctx.node.address, (ctx.plan.host or ctx.node).address)):
        ctx.check_lease()
        await ctx.driver.leave_note(replace(ctx.node, address=address), lines, task_id=ctx.task_id)


async def _run_script(ctx: StepContext) -> dict[str, object]:
    script = load_script(ctx.policy.script)
    await ctx.report({"waiting_for": f"your script {ctx.policy.script} to finish on the host"})
    ctx.check_lease()
    try:
        result = await ctx.driver.run_script(
            ctx.node,
            script,
            task_id=ctx.task_id,
            environment={"SHARDLIFT_CLUSTER": ctx.cluster.name, "SHARDLIFT_NODE": ctx.node.name},
            timeout_s=ctx.settings.host_command_timeout_s,
        )
    except DriverError as error:
        message, _, output = error.message.partition(OUTPUT_QUOTE)
        if not output:
            raise
        await ctx.output.add([output])  # of a script that was terminated
        raise DriverError(message, remedy=ctx.output.extend_remedy(error.remedy)) from None
    await ctx.output.add(result.lines)
    if result.code != 0:
        end = "timed out" if result.code is None else f"exited with code {result.code}"
        raise StepFailedError(
            f"your script {ctx.policy.script} {end} on the host of {quote_name(ctx.node.name)}",
            evidence=result.evidence,
            remedy=ctx.output.extend_remedy(
                "fix the script or the host, then try again: Shardlift runs the script again"
            ),
        )
    return result.evidence


async def _require_cluster_not_red(ctx: StepContext) -> None:
    """Fail if the cluster is red while the node is down, because other nodes should be serving all its shards."""
    health = await ctx.engine.fetch_health()
    if health.status is Health.RED:
        raise StepFailedError(
            "the cluster is red while the node is down, so Shardlift did not empty the node",
            evidence={"unassigned": health.unassigned},
            remedy="start the node with its old engine, check which shards are missing, then try again",
        )
