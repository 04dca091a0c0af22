"""Mutations: context managers that inject plausible bugs into the rules, the sub-steps or the journal.

The trials must detect these bugs. Otherwise, passing trials would prove nothing about the unmodified code.
"""

from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from typing import Any
from unittest.mock import patch

from shardlift.engine.logins import LoginThrottle
from shardlift.execution.claims import ClusterClaim
from shardlift.execution.context import StepContext, StepFailedError, StepResult
from shardlift.execution.executor import Executor
from shardlift.execution.host_work import driver
from shardlift.execution.nodes import spare_nodes, stop_check
from shardlift.execution.procedures.procedure import STEPS
from shardlift.execution.procedures.rolling import RollingProcedure
from shardlift.execution.shards import evacuation, explicit_moves
from shardlift.execution.steps import cluster_rejoin, node_shutdown
from shardlift.execution.undo_log import UndoLog
from shardlift.hosts.guards import StopGuard
from shardlift.model import EXCLUDE_ID, EXCLUDE_NAME, Node, StepStatus, SubStep
from shardlift.model.observation import Members
from shardlift.planning.plan import batches
from shardlift.planning.rules import order, registry
from shardlift.store.journal import Journal
from shardlift.store.leases import Lease, Leases

MutationFactory = Callable[[], AbstractContextManager[object]]


@contextmanager
def disable_rules(*names: str) -> Iterator[None]:
    """Temporarily remove the named rules from the per-node checks."""
    remaining = tuple(rule for rule in registry.NODE_RULES if rule.id not in names)
    assert len(remaining) < len(registry.NODE_RULES), "the mutation must change something"
    with patch.object(registry, "NODE_RULES", remaining):
        yield


@contextmanager
def patch_step(order: SubStep, replacement: Callable[[StepContext], Awaitable[StepResult]]) -> Iterator[None]:
    """Temporarily replace the implementation of a sub-step."""
    with patch.dict(STEPS, {order: replacement}):
        yield


async def skip_step(_ctx: StepContext, *_more: object) -> StepResult:
    return StepResult("Planted: nothing was done.")


def report_no_last_copies(_shards: object, _down: object) -> tuple[()]:
    return ()


async def skip_stop_check(ctx: StepContext) -> float:
    return ctx.clock.elapsed_s()


@contextmanager
def ignore_down_nodes() -> Iterator[None]:
    """Disable the checks for other unavailable nodes, both in the rules and in the shutdown sub-step."""
    disabled_rules = disable_rules(
        "nodes_present", "unavailable_budget", "cluster_healthy", "last_started_copy", "one_master_at_a_time",
        "master_quorum",
    )  # fmt: skip
    with disabled_rules, patch.object(node_shutdown, "_require_safe_to_stop", skip_stop_check):
        yield


@contextmanager
def disable_last_copy_checks() -> Iterator[None]:
    """Disable the checks for a shard's last started copy, both in the rules and in the shutdown sub-step."""
    with (
        disable_rules("last_started_copy"),
        patch.object(stop_check, "find_endangered_shards", report_no_last_copies),
        patch_step(SubStep.DATA_MIGRATION, drain_without_waiting),
    ):
        yield


async def drain_without_waiting(ctx: StepContext) -> StepResult:
    """Exclude the node from allocation without waiting for its shard copies to relocate."""
    if not ctx.plan.drained:
        return StepResult("Not needed.")
    member = await evacuation.require_cluster_member(ctx)
    await ctx.undo_log.add_list_item(EXCLUDE_ID, member.id)
    return StepResult("Planted: the exclusion is acknowledged.")


@contextmanager
def disable_fencing() -> Iterator[None]:
    """Let a process continue after it loses its cluster lease, by disabling the expiry and epoch checks."""

    @asynccontextmanager
    async def open_unfenced_transaction(self: Journal) -> Any:
        async with self._database.write() as connection:
            yield connection

    async def extend_lease_forever(self: object, lease: Lease) -> None:
        lease.trusted_until_s = float("inf")

    with (
        patch.object(Lease, "check", lambda _self: None),
        patch.object(Journal, "_open_fenced_transaction", open_unfenced_transaction),
        patch.object(Leases, "renew", extend_lease_forever),
    ):
        yield


@contextmanager
def change_setting_before_logging() -> Iterator[None]:
    """Change a setting before recording it in the undo log, so that a crash in between leaks the change."""

    async def set_value(self: UndoLog, key: str, value: str) -> None:
        settings = await self._engine.fetch_settings()
        before = settings.persistent.get(key)
        if settings.get_effective_value(key) != value:
            await self._engine.put_setting("persistent", key, value)
            await self._add_change("value", "persistent", key, before=before, ours=value)

    with patch.object(UndoLog, "set_value", set_value):
        yield


@contextmanager
def restore_stale_settings() -> Iterator[None]:
    """Restore a setting's old value even if another client has changed it in the meantime."""

    async def undo(self: UndoLog, change: Any) -> str:
        if change.kind == "voting":
            await self._engine.clear_voting_exclusions()
        else:
            await self._engine.put_setting(change.layer, change.key, change.before)
        return ""

    async def reassert(_self: UndoLog) -> tuple[str, ...]:
        return ()

    async def reapply_setting(self: UndoLog, change: Any, _now: str | None) -> str:
        await self._put_setting(change.layer, change.key, change.ours)
        return ""

    with (
        patch.object(UndoLog, "_undo_change", undo),
        patch.object(UndoLog, "reapply_settings", reassert),
        patch.object(UndoLog, "_reapply_change", reapply_setting),
    ):
        yield


@contextmanager
def leak_voting_exclusion() -> Iterator[None]:
    original = UndoLog._undo_change

    async def undo(self: UndoLog, change: Any) -> str:
        return "" if change.kind == "voting" else await original(self, change)

    with patch.object(UndoLog, "_undo_change", undo), disable_rules("voting_exclusions_clean"):
        yield


@contextmanager
def clear_whole_exclusion_list() -> Iterator[None]:
    """Clear an entire list setting on undo, including the entries that other clients added."""
    original = UndoLog._undo_change

    async def undo(self: UndoLog, change: Any) -> str:
        if change.kind == "token":
            await self._engine.put_setting(change.layer, change.key, None)
            return ""
        return await original(self, change)

    with patch.object(UndoLog, "_undo_change", undo):
        yield


@contextmanager
def leak_raised_recovery_limit() -> Iterator[None]:
    """Leave the recovery rate limit raised, both after the evacuation and at the end of the task."""
    set_limit, undo = UndoLog.set_limit, UndoLog._undo_change

    async def set_limit_without_reset(self: UndoLog, key: str, value: str | None, *, known: Any) -> bool:
        return value is None or await set_limit(self, key, value, known=known)

    async def undo_except_limit(self: UndoLog, change: Any) -> str:
        return "" if change.kind == "limit" else await undo(self, change)

    with (
        patch.object(UndoLog, "set_limit", set_limit_without_reset),
        patch.object(UndoLog, "_undo_change", undo_except_limit),
    ):
        yield


@contextmanager
def overwrite_external_recovery_limit() -> Iterator[None]:
    """Set and restore the recovery limit, even if another client has changed it."""
    set_limit, undo = UndoLog.set_limit, UndoLog._undo_change

    async def force_set_limit(self: UndoLog, key: str, value: str | None, *, known: Any) -> bool:
        del known
        settings = await self._engine.fetch_settings()
        return await set_limit(self, key, value, known=(settings.persistent.get(key), settings.transient.get(key)))

    async def force_restore_limit(self: UndoLog, change: Any) -> str:
        if change.kind != "limit":
            return await undo(self, change)
        await self._engine.put_setting(change.layer, change.key, change.before)
        return ""

    with (
        patch.object(UndoLog, "set_limit", force_set_limit),
        patch.object(UndoLog, "_undo_change", force_restore_limit),
    ):
        yield


@contextmanager
def skip_setting_restore() -> Iterator[None]:
    """Mark a setting as restored in the undo log without actually restoring it."""
    original = UndoLog._undo_change

    async def undo(self: UndoLog, change: Any) -> str:
        return "" if change.kind == "value" else await original(self, change)

    with patch.object(UndoLog, "_undo_change", undo):
        yield


@contextmanager
def disable_version_checks() -> Iterator[None]:
    """Skip the installation of the new version, and accept any version when the node starts and rejoins."""

    async def start(ctx: StepContext, node: Any) -> Any:
        return await ctx.driver.start(node)

    async def wait_for_join(ctx: StepContext, _progress: object) -> Any:
        async for _ in ctx.poll_until_timeout(300):
            for member in await ctx.engine.fetch_nodes():
                if member.name == ctx.node.name:
                    return member
        raise StepFailedError("no such member")

    with (
        patch_step(SubStep.NODE_REPLACEMENT, skip_step),
        patch_step(SubStep.CONFIGURATION_RESTORATION, skip_step),
        patch.object(driver, "start_planned_version", start),
        patch.object(cluster_rejoin, "_wait_for_join", wait_for_join),
    ):
        yield


@contextmanager
def skip_interrupted_step() -> Iterator[None]:
    """Treat a sub-step that was interrupted by a crash as completed."""
    original = Executor.__init__

    def init(self: Executor, *args: Any, **more: Any) -> None:
        original(self, *args, **more)
        for key, row in self._run.rows.items():
            if row.status is StepStatus.RUNNING:
                self._run.rows[key] = type(row)(
                    row.task_id, row.node, row.order, row.name, StepStatus.SUCCESS, row.desc, row.attempts
                )

    with patch.object(Executor, "__init__", init):
        yield


@contextmanager
def allow_shards_on_canary() -> Iterator[None]:
    original = UndoLog.add_list_item

    async def add_token(self: UndoLog, key: str, token: str) -> None:
        if key != EXCLUDE_NAME:
            await original(self, key, token)

    with patch.object(UndoLog, "add_list_item", add_token):
        yield


@contextmanager
def allow_abort_while_node_down() -> Iterator[None]:
    """Allow an abort to end the task while a node is down."""

    async def allow_abort(_self: RollingProcedure, _plans: object, _step: int) -> bool:
        return True

    with patch.object(RollingProcedure, "can_abort_before", allow_abort):
        yield


@contextmanager
def delete_old_data_early() -> Iterator[None]:
    """Delete a node's old data before the node has rejoined, without evacuating it first."""

    async def replace_and_discard(ctx: StepContext) -> StepResult:
        await ctx.driver.switch_image(ctx.node, ctx.image, task_id=ctx.task_id, fresh_data=True)
        await ctx.driver.discard_old_data(ctx.node, task_id=ctx.task_id)
        return StepResult("Planted: gone.")

    with (
        disable_last_copy_checks(),
        patch_step(SubStep.NODE_REPLACEMENT, replace_and_discard),
        disable_rules("cluster_healthy"),
    ):
        yield


@contextmanager
def skip_shard_recovery_wait() -> Iterator[None]:
    """Start upgrading the next node before the cluster is stable."""

    async def fetch_health_status(ctx: StepContext, *_more: object) -> Any:
        return (await ctx.engine.fetch_health()).status

    disabled_rules = disable_rules("cluster_healthy", "last_started_copy")
    with (
        disabled_rules,
        patch.object(cluster_rejoin, "_wait_until_stable", fetch_health_status),
        patch.object(stop_check, "find_endangered_shards", report_no_last_copies),
    ):
        yield


@contextmanager
def delete_nonempty_spare_node() -> Iterator[None]:
    """Delete a spare node while it still holds shard copies."""

    async def remove_spare_node(ctx: StepContext, node: Node) -> None:
        ctx.check_lease()
        await ctx.driver.stop(node, timeout_s=60)
        await spare_nodes._delete_spare(ctx, node)

    with patch.object(spare_nodes, "decommission_spare", remove_spare_node):
        yield


@contextmanager
def disable_quorum_checks() -> Iterator[None]:
    """Put all master-eligible nodes of a zone in one batch, without checking that a quorum remains."""

    def count_all_masters(_rule_input: object, masters: Collection[str]) -> int:
        return len(masters)

    async def skip_quorum_check(*_args: object) -> str:
        return ""

    with (
        patch.object(order, "count_stoppable_masters", count_all_masters),
        patch.object(batches, "count_stoppable_masters", count_all_masters),
        patch.object(stop_check, "_find_quorum_problem", skip_quorum_check),
        disable_rules("master_quorum"),
    ):
        yield


@contextmanager
def skip_temporary_master_wait() -> Iterator[None]:
    """Start the temporary master without waiting for it to join the cluster."""

    async def start_without_waiting(ctx: StepContext, node: Node) -> None:
        await ctx.driver.start(node)

    async def skip_voting_check(*_args: object) -> None:
        return None

    async def report_no_down_nodes(*_args: object) -> list[str]:
        return []

    with (
        patch.object(spare_nodes, "_start_spare", start_without_waiting),
        patch.object(spare_nodes, "wait_for_quorum_with_spare", skip_voting_check),
        patch.object(stop_check, "_find_down_nodes", report_no_down_nodes),
    ):
        yield


@contextmanager
def skip_temporary_master_exclusion() -> Iterator[None]:
    """Stop the temporary master without excluding it from voting."""

    async def skip_voting_exclusion(_about: StepContext) -> None:
        return None

    with patch.object(spare_nodes, "_exclude_spare_from_voting", skip_voting_exclusion):
        yield


@contextmanager
def treat_slow_members_as_gone() -> Iterator[None]:
    """Treat a slow member as a node that has left, and give such a node no time to return."""
    with (
        patch.object(Members, "__contains__", lambda self, name: name in self.details),
        patch.object(cluster_rejoin._AbsentNodeTracker, "_is_patient", return_value=False),
    ):
        yield


@contextmanager
def disable_login_throttle() -> Iterator[None]:
    with patch.object(LoginThrottle, "select_endpoints", lambda _self, endpoints: list(endpoints)):
        yield


@contextmanager
def ignore_other_claims() -> Iterator[None]:
    async def find_no_conflict(*_args: object) -> None:
        return None

    with patch.object(ClusterClaim, "_find_conflict", find_no_conflict):
        yield


@contextmanager
def move_shards_without_check() -> Iterator[None]:
    """Move shards to a newer version even while a node is absent or their replicas are recovering."""

    async def never_wait(_ctx: StepContext, **_options: object) -> bool:
        return False

    with (
        patch.object(explicit_moves, "wait_until_moves_are_safe", never_wait),
        patch.object(evacuation, "wait_until_moves_are_safe", never_wait),
    ):
        yield


@contextmanager
def resend_stop_without_checks() -> Iterator[None]:
    """Let the retries of a stop rely on the checks before its first attempt."""

    async def keep_old_checks(_self: StopGuard) -> bool:
        return False

    with patch.object(StopGuard, "renew", keep_old_checks), patch.object(StopGuard, "expire", lambda _self: None):
        yield


MUTATIONS: Mapping[str, MutationFactory] = {
    "stop is resent without checks": resend_stop_without_checks,
    "shards move while a node is absent": move_shards_without_check,
    "slow member counts as gone": treat_slow_members_as_gone,
    "failed logins are not limited": disable_login_throttle,
    "other claims are ignored": ignore_other_claims,
    "no last-copy check": disable_last_copy_checks,
    "down nodes are ignored": ignore_down_nodes,
    "no fencing": disable_fencing,
    "change before log": change_setting_before_logging,
    "stale settings are restored": restore_stale_settings,
    "voting exclusion is leaked": leak_voting_exclusion,
    "raised recovery limit is leaked": leak_raised_recovery_limit,
    "external recovery limit is overwritten": overwrite_external_recovery_limit,
    "whole exclusion list is cleared": clear_whole_exclusion_list,
    "settings are not restored": skip_setting_restore,
    "version unchecked": disable_version_checks,
    "interrupted sub-step is skipped": skip_interrupted_step,
    "canary takes shards": allow_shards_on_canary,
    "abort while a node is down": allow_abort_while_node_down,
    "old data is deleted early": delete_old_data_early,
    "no wait for shard recovery": skip_shard_recovery_wait,
    "nonempty spare node is deleted": delete_nonempty_spare_node,
    "no quorum check": disable_quorum_checks,
    "no wait for the temporary master": skip_temporary_master_wait,
    "extra master keeps its vote": skip_temporary_master_exclusion,
}
