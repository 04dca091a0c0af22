"""Host operations that Shardlift performs itself: over SSH, locally or in the simulator."""

from __future__ import annotations

from dataclasses import replace

from shardlift.execution.context import BOOT_PAUSE_S, READING_REST, Outcome, StepContext, StepFailedError
from shardlift.execution.host_work.note import note_for
from shardlift.execution.nodes.ended_process import engine_ended
from shardlift.execution.nodes.missing_plugins import missing_plugins
from shardlift.execution.nodes.spare_nodes import take_over
from shardlift.execution.nodes.versions import start_planned_version
from shardlift.hosts.ssh.scripts import script_of
from shardlift.model import Health, SubStep
from shardlift.model.sub_step import STOPPING
from shardlift.system.program import said
from shardlift.text.printed import named
from shardlift.text.readable import counted

_PROCESS_LOOK_S = 2.0  # each check takes CPU time from the booting engine


class ByDriver:
    """Implements `HostWork` with driver calls. The host records which operations it has completed for the task."""

    async def backup(self, ctx: StepContext) -> Outcome:
        ctx.check_lease()
        backup = await ctx.driver.backup(ctx.node, key=ctx.task_id)
        host = ctx.plan.host
        if host is not None and host.address != ctx.node.address:  # copy any edits made since the task started
            await ctx.machines.move_in(ctx.node, host, key=ctx.task_id, zone=ctx.plan.to_zone)
        plugins = [f"{plugin.name} {plugin.version}" for plugin in backup.plugins]
        content = f"{counted(len(backup.files), 'file')} and {counted(len(plugins), 'plugin name')}"
        return Outcome(
            f"Backed up {content}, sha256 {backup.digest[:12]}.", {"digest": backup.digest, "plugins": plugins}
        )

    async def stop(self, ctx: StepContext) -> Outcome:
        await confirm_data_paths(ctx)
        await _leave_note(ctx)
        if not ctx.restarts and (ctx.policy.downtime or ctx.image.version.major != ctx.cluster.version.major):
            ctx.check_lease()
            await ctx.driver.stop_dashboards()
        progress = {"waiting_for": "the engine process to exit", STOPPING: True}
        await ctx.report(progress)
        while await ctx.recheck_stop():
            await ctx.report(progress)
        ctx.check_lease()
        stopped = await ctx.driver.stop(ctx.node, timeout_s=ctx.settings.stop_timeout_s)
        evidence: dict[str, object] = {"killed": stopped.killed, "took_s": round(stopped.took_s, 3)}
        if stopped.already:
            return Outcome("The engine process had already exited.", evidence)
        if stopped.killed:
            return Outcome(
                f"The engine did not exit within {ctx.settings.stop_timeout_s:.0f} s of SIGTERM, and was killed.",
                evidence,
            )
        return Outcome(f"The engine process exited {stopped.took_s:.1f} s after SIGTERM.", evidence)

    async def script_and_reboot(self, ctx: StepContext) -> Outcome:
        evidence: dict[str, object] = {}
        done = []
        if ctx.policy.script:
            evidence = await _run_script(ctx)
            done.append(f"Your script {ctx.policy.script} succeeded after {evidence['took_s']} s.")
        if ctx.policy.reboot:
            begun_s = ctx.clock.elapsed_s()
            await ctx.report({"waiting_for": "the host to reboot"})
            ctx.check_lease()
            await ctx.machines.reboot(ctx.node, key=ctx.task_id, timeout_s=ctx.settings.reboot_timeout_s)
            evidence["reboot_s"] = round(ctx.clock.elapsed_s() - begun_s, 3)
            done.append("The host rebooted.")
        return Outcome(" ".join(done), evidence)

    async def replace(self, ctx: StepContext) -> Outcome:
        if ctx.plan.fresh_data:
            await _require_not_red(ctx)
        ctx.check_lease()
        if (host := ctx.plan.host) is not None:
            if ctx.node.address != host.address:
                await ctx.machines.set_enabled(ctx.node, key=ctx.task_id, enabled=False)
                await ctx.relocate(host.address)
            return Outcome(
                f"The node now runs on {host.name} ({host.address}). Its old host still has the engine and data.",
                {"host": host.name, "address": host.address, "fresh_data": True},
            )
        await confirm_data_paths(ctx)  # an earlier release may have stopped the node
        changed = await ctx.driver.switch(ctx.node, ctx.image, key=ctx.task_id, fresh_data=ctx.plan.fresh_data)
        engine = f"Installed {ctx.image.reference} ({ctx.image.display_name})"
        if ctx.plan.takes_over:
            await take_over(ctx)
            return Outcome(
                f"{engine}. The node took over the data directory of the stopped spare node {ctx.plan.spare}.",
                {"image_id": ctx.image.id, "fresh_data": False, "spare": ctx.plan.spare},
            )
        data = "its data path is empty" if ctx.plan.fresh_data else "its data path is unchanged"
        done = "" if changed else " It had already been switched."
        return Outcome(f"{engine}, {data}.{done}", {"image_id": ctx.image.id, "fresh_data": ctx.plan.fresh_data})

    async def restore(self, ctx: StepContext) -> Outcome:
        ctx.check_lease()
        if ctx.plan.host is not None:  # first, so that the task's cleanup cannot remove what the node needs
            await ctx.machines.set_enabled(ctx.node, key=ctx.task_id, enabled=True)
        restored = await ctx.driver.restore(ctx.node, ctx.image, key=ctx.task_id, zone=ctx.plan.to_zone)
        diffs = restored.diffs
        if ctx.plan.host is not None:
            diffs += await ctx.machines.follow_move(ctx.node, ctx.plan.host, key=ctx.task_id)
        parts = [f"{len(restored.translated)} settings translated"] if restored.translated else []
        if ctx.plan.host is not None:
            parts.append(f"its address is {ctx.plan.host.address}")
        if ctx.plan.to_zone is not None:
            parts.append(f"its zone is {ctx.plan.to_zone}")
        if diffs and not restored.translated:
            parts.append(f"{counted(len(diffs), 'file')} changed")
        parts = parts or ["no settings had to change"]
        if restored.kept:
            parts.append(f"changed files carried over: {', '.join(restored.kept)}")
        return Outcome(
            f"Restored the configuration: {'; '.join(parts)}.",
            {"translated": list(restored.translated), "kept": list(restored.kept), "diffs": list(diffs)},
        )

    async def plugins(self, ctx: StepContext) -> Outcome:
        now = await ctx.driver.plugins(ctx.node)
        missing = missing_plugins(ctx.evidence_of(SubStep.CONFIGURATION_BACKUP), ctx.image, now)
        if missing:
            raise StepFailedError(
                "the target image is missing plugins that the node had",
                evidence={"missing": missing},
                remedy="use an image that includes them, or remove them from the node's configuration, then try again",
            )
        return Outcome(
            f"{len(now)} plugins are installed." if now else "Not needed: the node has no plugins.",
            {"plugins": [f"{plugin.name} {plugin.version}" for plugin in now]},
        )

    async def start(self, ctx: StepContext) -> Outcome:
        begun_s = ctx.clock.elapsed_s()
        process = await start_planned_version(ctx, ctx.node)
        await ctx.report({"waiting_for": "the engine to respond over HTTP", "pid": process.pid})
        look_at_s = 0.0
        async for left_s in ctx.rounds(ctx.settings.boot_timeout_s, pause_last_s=BOOT_PAUSE_S):
            if await ctx.engine.answers(ctx.node.name):
                boot_s = ctx.clock.elapsed_s() - begun_s
                return Outcome(
                    f"The engine is running as process {process.pid}, and responded after {boot_s:.1f} s.",
                    {"pid": process.pid, "started_at_s": process.started_at_s, "boot_s": round(boot_s, 3)},
                )
            asked_s = ctx.clock.elapsed_s()
            if left_s and asked_s < look_at_s:
                continue
            alive = await ctx.hosts.process(ctx.node) is not None
            look_at_s = asked_s + max(_PROCESS_LOOK_S, READING_REST * (ctx.clock.elapsed_s() - asked_s))
            if not alive:
                what = "the engine process exited before it responded"
                remedy = "fix the cause shown in the log, then try again: Shardlift repeats only this sub-step"
                raise await engine_ended(ctx, ctx.node, what, remedy=remedy, pid=process.pid)
        if (current := await ctx.hosts.process(ctx.node)) is None or current.pid != process.pid:
            what = "the engine process exited before it responded, and its service manager restarted it"
            raise await engine_ended(ctx, ctx.node, what, remedy="fix the cause, then try again", pid=process.pid)
        raise StepFailedError(
            f"the engine did not respond within {ctx.settings.boot_timeout_s:.0f} s",
            evidence={"pid": process.pid, "log": list(await ctx.hosts.log_tail(ctx.node))},
            remedy="check the log; if the machine is just slow, increase SHARDLIFT_BOOT_TIMEOUT_S, then try again",
        )

    async def finish(self, ctx: StepContext) -> None:
        await confirm_data_paths(ctx)  # an outdated agent may have moved foreign files aside, and cannot return them
        await ctx.driver.discard(ctx.node, key=ctx.task_id)
        ctx.check_lease()
        await ctx.driver.finish_installation(key=ctx.task_id, timeout_s=ctx.settings.boot_timeout_s)


async def confirm_data_paths(ctx: StepContext) -> None:
    """Raise DriverError if the plan empties the node on its host, and the host cannot do that safely."""
    if ctx.plan.fresh_data and ctx.plan.host is None:
        node_id = str(ctx.evidence_of(SubStep.SAFETY_CHECK).get("node_id", ""))
        await ctx.driver.confirm_data_paths(ctx.node, key=ctx.task_id, node_id=node_id)
        ctx.check_lease()


async def _leave_note(ctx: StepContext) -> None:
    """Write instructions for an operator who finds the node stopped, on each host where it could start."""
    lines = await note_for(ctx)
    for address in dict.fromkeys((ctx.node.address, (ctx.plan.host or ctx.node).address)):
        ctx.check_lease()
        await ctx.driver.leave_note(replace(ctx.node, address=address), lines, key=ctx.task_id)


async def _run_script(ctx: StepContext) -> dict[str, object]:
    script = script_of(ctx.policy.script)
    await ctx.report({"waiting_for": f"your script {ctx.policy.script} to finish on the host"})
    ctx.check_lease()
    ended = await ctx.driver.run_script(
        ctx.node,
        script,
        key=ctx.task_id,
        environment={"SHARDLIFT_CLUSTER": ctx.cluster.name, "SHARDLIFT_NODE": ctx.node.name},
        timeout_s=ctx.settings.host_command_timeout_s,
    )
    if ended.code != 0:
        end = "timed out" if ended.code is None else f"exited with code {ended.code}"
        raise StepFailedError(
            f"your script {ctx.policy.script} {end} on the host of {named(ctx.node.name)}{said(ended.output)}",
            evidence=ended.evidence,
            remedy="fix the script or the host, then try again: Shardlift runs the script again",
        )
    return ended.evidence


async def _require_not_red(ctx: StepContext) -> None:
    """Fail if the cluster is red while the node is down, because other nodes should be serving all its shards."""
    health = await ctx.engine.health()
    if health.status is Health.RED:
        raise StepFailedError(
            "the cluster is red while the node is down, so Shardlift did not empty the node",
            evidence={"unassigned": health.unassigned},
            remedy="start the node with its old engine, check which shards are missing, then try again",
        )
