"""Mutations: context managers that inject plausible bugs into the rules, the sub-steps or the journal.

The trials must detect these bugs. Otherwise, passing trials would prove nothing about the unmodified code.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from typing import Any
from unittest.mock import patch

from shardlift.execution.context import Outcome, StepContext, StepFailedError
from shardlift.execution.executor import Executor
from shardlift.execution.host_work import by_driver
from shardlift.execution.nodes import spare_nodes, stop_check
from shardlift.execution.procedures.procedure import STEPS
from shardlift.execution.procedures.rolling import Rolling
from shardlift.execution.shards import evacuation
from shardlift.execution.steps import cluster_rejoin, node_shutdown
from shardlift.execution.undo_log import UndoLog
from shardlift.model import EXCLUDE_ID, EXCLUDE_NAME, Node, StepStatus, SubStep
from shardlift.planning.plan import batches
from shardlift.planning.rules import lists, order
from shardlift.store.journal import Journal
from shardlift.store.leases import Lease, Leases

Switch = Callable[[], AbstractContextManager[object]]


@contextmanager
def without_rules(*names: str) -> Iterator[None]:
    """Temporarily remove the named rules from the per-node checks."""
    left = tuple(rule for rule in lists.NODE_RULES if rule.id not in names)
    assert len(left) < len(lists.NODE_RULES), "the mutation must change something"
    with patch.object(lists, "NODE_RULES", left):
        yield


@contextmanager
def step(order: SubStep, instead: Callable[[StepContext], Awaitable[Outcome]]) -> Iterator[None]:
    """Temporarily replace the implementation of a sub-step."""
    with patch.dict(STEPS, {order: instead}):
        yield


async def nothing(_ctx: StepContext, *_more: object) -> Outcome:
    return Outcome("Planted: nothing was done.")


def no_copies(_shards: object, _away: object) -> tuple[()]:
    return ()


async def no_look(ctx: StepContext) -> float:
    return ctx.clock.elapsed_s()


@contextmanager
def no_last_look_and_no_rules() -> Iterator[None]:
    """Disable the checks for other unavailable nodes, both in the rules and in the shutdown sub-step."""
    unseen = without_rules(
        "nodes_present", "unavailable_budget", "cluster_healthy", "last_started_copy", "one_master_at_a_time",
        "master_quorum",
    )  # fmt: skip
    with unseen, patch.object(node_shutdown, "_require_may_stop", no_look):
        yield


@contextmanager
def last_copy_unguarded() -> Iterator[None]:
    """Disable the checks for a shard's last started copy, both in the rules and in the shutdown sub-step."""
    with (
        without_rules("last_started_copy"),
        patch.object(stop_check, "last_copies", no_copies),
        step(SubStep.DATA_MIGRATION, half_a_drain),
    ):
        yield


async def half_a_drain(ctx: StepContext) -> Outcome:
    """Exclude the node from allocation without waiting for its shard copies to relocate."""
    if not ctx.plan.drained:
        return Outcome("Not needed.")
    member = await evacuation.find_member(ctx)
    await ctx.undo_log.add_token(EXCLUDE_ID, member.id)
    return Outcome("Planted: the exclusion is acknowledged.")


@contextmanager
def no_fence() -> Iterator[None]:
    """Let a process continue after it loses its cluster lease, by disabling the expiry and epoch checks."""

    @asynccontextmanager
    async def unfenced(self: Journal) -> Any:
        async with self._database.write() as connection:
            yield connection

    async def keep_on(self: object, lease: Lease) -> None:
        lease.trusted_until_s = float("inf")

    with (
        patch.object(Lease, "check", lambda _self: None),
        patch.object(Journal, "_fenced", unfenced),
        patch.object(Leases, "renew", keep_on),
    ):
        yield


@contextmanager
def change_before_log() -> Iterator[None]:
    """Change a setting before recording it in the undo log, so that a crash in between leaks the change."""

    async def set_value(self: UndoLog, key: str, value: str) -> None:
        settings = await self._engine.settings()
        before = settings.persistent.get(key)
        if settings.effective(key) != value:
            await self._engine.put_setting("persistent", key, value)
            await self._add("value", "persistent", key, before=before, ours=value)

    with patch.object(UndoLog, "set_value", set_value):
        yield


@contextmanager
def old_snapshot_is_written_back() -> Iterator[None]:
    """Restore a setting's old value even if another client has changed it in the meantime."""

    async def undo(self: UndoLog, change: Any) -> str:
        if change.kind == "voting":
            await self._engine.clear_voting_exclusions()
        else:
            await self._engine.put_setting(change.layer, change.key, change.before)
        return ""

    async def reassert(_self: UndoLog) -> tuple[str, ...]:
        return ()

    async def set_again(self: UndoLog, change: Any, _now: str | None) -> str:
        await self._put(change.layer, change.key, change.ours)
        return ""

    with (
        patch.object(UndoLog, "_undo", undo),
        patch.object(UndoLog, "reassert", reassert),
        patch.object(UndoLog, "_set_again", set_again),
    ):
        yield


@contextmanager
def voting_exclusion_forgotten() -> Iterator[None]:
    real = UndoLog._undo

    async def undo(self: UndoLog, change: Any) -> str:
        return "" if change.kind == "voting" else await real(self, change)

    with patch.object(UndoLog, "_undo", undo), without_rules("voting_exclusions_clean"):
        yield


@contextmanager
def whole_list_is_deleted() -> Iterator[None]:
    """Clear an entire list setting on undo, including the entries that other clients added."""
    real = UndoLog._undo

    async def undo(self: UndoLog, change: Any) -> str:
        if change.kind == "token":
            await self._engine.put_setting(change.layer, change.key, None)
            return ""
        return await real(self, change)

    with patch.object(UndoLog, "_undo", undo):
        yield


@contextmanager
def raised_limit_stays() -> Iterator[None]:
    """Leave the recovery rate limit raised, both after the evacuation and at the end of the task."""
    set_limit, undo = UndoLog.set_limit, UndoLog._undo

    async def only_up(self: UndoLog, key: str, value: str | None, *, known: Any) -> bool:
        return value is None or await set_limit(self, key, value, known=known)

    async def not_the_limit(self: UndoLog, change: Any) -> str:
        return "" if change.kind == "limit" else await undo(self, change)

    with patch.object(UndoLog, "set_limit", only_up), patch.object(UndoLog, "_undo", not_the_limit):
        yield


@contextmanager
def their_limit_is_overruled() -> Iterator[None]:
    """Set and restore the recovery limit, even if another client has changed it."""
    set_limit, undo = UndoLog.set_limit, UndoLog._undo

    async def anything(self: UndoLog, key: str, value: str | None, *, known: Any) -> bool:
        del known
        settings = await self._engine.settings()
        return await set_limit(self, key, value, known=(settings.persistent.get(key), settings.transient.get(key)))

    async def back(self: UndoLog, change: Any) -> str:
        if change.kind != "limit":
            return await undo(self, change)
        await self._engine.put_setting(change.layer, change.key, change.before)
        return ""

    with patch.object(UndoLog, "set_limit", anything), patch.object(UndoLog, "_undo", back):
        yield


@contextmanager
def restored_on_paper() -> Iterator[None]:
    """Mark a setting as restored in the undo log without actually restoring it."""
    real = UndoLog._undo

    async def undo(self: UndoLog, change: Any) -> str:
        return "" if change.kind == "value" else await real(self, change)

    with patch.object(UndoLog, "_undo", undo):
        yield


@contextmanager
def version_unchecked() -> Iterator[None]:
    """Skip the installation of the new version, and accept any version when the node starts and rejoins."""

    async def start(ctx: StepContext, node: Any) -> Any:
        return await ctx.driver.start(node)

    async def joined(ctx: StepContext) -> Any:
        async for _ in ctx.rounds(300):
            for member in await ctx.engine.nodes():
                if member.name == ctx.node.name:
                    return member
        raise StepFailedError("no such member")

    with (
        step(SubStep.NODE_REPLACEMENT, nothing),
        step(SubStep.CONFIGURATION_RESTORATION, nothing),
        patch.object(by_driver, "start_planned_version", start),
        patch.object(cluster_rejoin, "_joined", joined),
    ):
        yield


@contextmanager
def interrupted_step_is_done() -> Iterator[None]:
    """Treat a sub-step that was interrupted by a crash as completed."""
    real = Executor.__init__

    def init(self: Executor, *args: Any, **more: Any) -> None:
        real(self, *args, **more)
        for key, row in self._run.rows.items():
            if row.status is StepStatus.RUNNING:
                self._run.rows[key] = type(row)(
                    row.task_id, row.node, row.order, row.name, StepStatus.SUCCESS, row.desc, row.attempts
                )

    with patch.object(Executor, "__init__", init):
        yield


@contextmanager
def canary_takes_shards() -> Iterator[None]:
    real = UndoLog.add_token

    async def add_token(self: UndoLog, key: str, token: str) -> None:
        if key != EXCLUDE_NAME:
            await real(self, key, token)

    with patch.object(UndoLog, "add_token", add_token):
        yield


@contextmanager
def abort_in_the_middle() -> Iterator[None]:
    """Allow an abort to end the task while a node is down."""

    async def may_end(_self: Rolling, _plans: object, _step: int) -> bool:
        return True

    with patch.object(Rolling, "may_abort_before", may_end):
        yield


@contextmanager
def old_data_goes_early() -> Iterator[None]:
    """Delete a node's old data before the node has rejoined, without evacuating it first."""

    async def replace_and_discard(ctx: StepContext) -> Outcome:
        await ctx.driver.switch(ctx.node, ctx.image, key=ctx.task_id, fresh_data=True)
        await ctx.driver.discard(ctx.node, key=ctx.task_id)
        return Outcome("Planted: gone.")

    with last_copy_unguarded(), step(SubStep.NODE_REPLACEMENT, replace_and_discard), without_rules("cluster_healthy"):
        yield


@contextmanager
def nobody_waits_for_shards() -> Iterator[None]:
    """Start upgrading the next node before the cluster is stable."""

    async def stable(ctx: StepContext, _progress: object) -> Any:
        return (await ctx.engine.health()).status

    unseen = without_rules("cluster_healthy", "last_started_copy")
    with unseen, patch.object(cluster_rejoin, "_stable", stable), patch.object(stop_check, "last_copies", no_copies):
        yield


@contextmanager
def full_spare_goes() -> Iterator[None]:
    """Delete a spare node while it still holds shard copies."""

    async def end_spare(ctx: StepContext, one: Node) -> None:
        ctx.check_lease()
        await ctx.driver.stop(one, timeout_s=60)
        await spare_nodes._remove(ctx, one)

    with patch.object(spare_nodes, "end_spare", end_spare):
        yield


@contextmanager
def too_many_votes() -> Iterator[None]:
    """Put all master-eligible nodes of a zone in one batch, without checking that a quorum remains."""

    def all_of_them(_rule_input: object, there: Collection[str]) -> int:
        return len(there)

    async def enough(*_asked: object) -> str:
        return ""

    with (
        patch.object(order, "masters_at_once", all_of_them),
        patch.object(batches, "masters_at_once", all_of_them),
        patch.object(stop_check, "_votes_short", enough),
        without_rules("master_quorum"),
    ):
        yield


@contextmanager
def masters_leave_before_the_extra_one_votes() -> Iterator[None]:
    """Start the temporary master without waiting for it to join the cluster."""

    async def started(ctx: StepContext, one: Node) -> None:
        await ctx.driver.start(one)

    async def enough(*_asked: object) -> None:
        return None

    async def none_away(*_asked: object) -> list[str]:
        return []

    with (
        patch.object(spare_nodes, "_join", started),
        patch.object(spare_nodes, "votes_with", enough),
        patch.object(stop_check, "_away", none_away),
    ):
        yield


@contextmanager
def extra_master_goes_with_its_vote() -> Iterator[None]:
    """Stop the temporary master without excluding it from voting."""

    async def stays_a_voter(_about: StepContext) -> None:
        return None

    with patch.object(spare_nodes, "_leave_votes", stays_a_voter):
        yield


MUTATIONS: Mapping[str, Switch] = {
    "last copy unguarded": last_copy_unguarded,
    "others away unguarded": no_last_look_and_no_rules,
    "no fence": no_fence,
    "change before log": change_before_log,
    "old snapshot is written back": old_snapshot_is_written_back,
    "voting exclusion forgotten": voting_exclusion_forgotten,
    "raised limit stays": raised_limit_stays,
    "their limit is overruled": their_limit_is_overruled,
    "whole list is deleted": whole_list_is_deleted,
    "restored on paper": restored_on_paper,
    "version unchecked": version_unchecked,
    "interrupted step is done": interrupted_step_is_done,
    "canary takes shards": canary_takes_shards,
    "abort in the middle": abort_in_the_middle,
    "old data goes early": old_data_goes_early,
    "nobody waits for shards": nobody_waits_for_shards,
    "full spare goes": full_spare_goes,
    "too many votes": too_many_votes,
    "masters leave first": masters_leave_before_the_extra_one_votes,
    "extra master keeps its vote": extra_master_goes_with_its_vote,
}
