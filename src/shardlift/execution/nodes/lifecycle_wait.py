"""The limited wait for the work of lifecycle policies, before a node is emptied or stopped.

Shardlift does not stop the policies, because a task can take days and the disks would fill. It waits for:

- An index that is pinned for a shrink, and has a copy on the node. That copy could not return after the stop.
- A new shard copy, if the shard has no other started copy outside the node.
- A force merge on the node. Interrupting one loses nothing, and only leaves more segments.

An index is awaited while its shard copies make progress. A busy cluster never runs out of such work, so work that
starts late in the wait counts only if the node cannot stop without it.
"""

import math
from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager, suppress

from shardlift.errors import EngineError, UnresponsiveMemberError
from shardlift.execution.context import StepContext, StepFailedError
from shardlift.execution.nodes.stop_check import observe_responding_cluster
from shardlift.messages.formatting import format_duration, format_names
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import EXCLUDE_ID, EXCLUDE_NAME, EngineKind, Observation
from shardlift.model.lifecycle import PolicyStatus
from shardlift.planning.advice.policies import ISM_IS_IDLE, advise_on_pin, advise_release
from shardlift.planning.lifecycle_work import (
    ISM_PIN,
    find_indices_pinned_at,
    find_pinned_indices,
    find_pins_to_old_nodes,
    find_shrinks_without_room,
    find_starting_copies,
)
from shardlift.planning.safety import find_last_copies
from shardlift.timing.deadlines import POLL_IDLE_FACTOR

# A multiple of `safety_timeout_s`. By default, ISM takes one step in 5 to 8 minutes, and two steps change no shard.
_STALL_FACTOR = 3
_STATUS_INTERVAL_S = 60.0
_PAUSE_SHARE = 0.1
_PAUSE_MIN_S = 0.5
_PAUSE_MAX_S = 15.0
_ERRORS_MAX = 3
_NEEDS_UPGRADE = "the shrink needs a shard copy on a node that is not upgraded yet"


class LifecycleWait:
    """Decides whether a sub-step keeps waiting. `notes` describes what it no longer waits for.

    `waits_for_pins`, `waits_for_merges`: whether to wait for these even if the node could stop without them.
    """

    def __init__(self, ctx: StepContext, *, waits_for_pins: bool = True, waits_for_merges: bool = False) -> None:
        self._ctx = ctx
        self._waits_for_pins = waits_for_pins
        self._waits_for_merges = waits_for_merges
        self._start_s: float | None = None
        self._progress: dict[str, tuple[object, float]] = {}
        self._status = PolicyStatus()
        self._status_at_s = -math.inf
        self._errors = 0
        self.notes: list[str] = []

    @property
    def pause_s(self) -> float:
        """The time until the next observation, which grows with the duration of the wait."""
        return min(_PAUSE_MIN_S + _PAUSE_SHARE * self._waited_s, _PAUSE_MAX_S)

    @property
    def _waited_s(self) -> float:
        return 0 if self._start_s is None else self._ctx.clock.elapsed_s() - self._start_s

    async def wait(self) -> bool:
        """Wait before or during an evacuation, and return whether that was necessary. Raises StepFailedError.

        The node's exclusion is lifted, because a shrink creates its new index on the node that holds the old one.
        """
        ctx = self._ctx
        if not ctx.has_policies:
            return False
        has_waited = False
        observe_at_s = -math.inf
        async for _ in ctx.poll_until_timeout(math.inf):  # `find_reason` limits it
            await ctx.raise_if_aborted("before the node was stopped")
            if (start_s := ctx.clock.elapsed_s()) < observe_at_s:
                continue
            async with self.tolerate_errors():
                observation = await observe_responding_cluster(ctx)
                now_s = ctx.clock.elapsed_s()
                observe_at_s = now_s + max(POLL_IDLE_FACTOR * (now_s - start_s), self.pause_s)
                if not (reason := await self.find_reason(observation)):
                    break
                has_waited = True
                if member := observation.find_node(ctx.node.name):
                    await ctx.undo_log.revert_changes(key=EXCLUDE_ID, item=member.id)
                    await ctx.undo_log.revert_changes(key=EXCLUDE_NAME, item=member.name)
                await ctx.report({"waiting_for": reason})
        return has_waited

    @asynccontextmanager
    async def tolerate_errors(self) -> AsyncIterator[None]:
        """Suppress a few consecutive errors during the wait. A repeated sub-step would start all its limits again."""
        try:
            yield
        except EngineError as error:
            self._errors += 1
            is_brief = error.is_retryable and not isinstance(error, UnresponsiveMemberError)
            if self._start_s is None or not is_brief or self._errors > _ERRORS_MAX:
                raise
            await self._ctx.clock.sleep(self.pause_s)
        else:
            self._errors = 0

    async def find_reason(self, observation: Observation) -> str:
        """Return what to wait for, or an empty string. Raises StepFailedError if a stuck pin prevents the stop."""
        ctx = self._ctx
        self.notes = []
        pins = find_pinned_indices(observation)
        here = find_indices_pinned_at(observation, {ctx.node.name} if ctx.policy.downtime else ctx.down_nodes)
        last_chance = {name for name in pins if pins[name] == ISM_PIN and self._is_ism_about_to_idle(observation)}
        starting = {copy.group for copy in find_starting_copies(observation)}
        is_needed = (here or starting) and not ctx.policy.downtime
        last_copies = find_last_copies(observation.shards, ctx.down_nodes) if is_needed else frozenset()
        needed = {index for index, shard in last_copies if index in here or (index, shard) in starting}
        wanted = (here if self._waits_for_pins else frozenset()) | last_chance
        if self._waited_s >= ctx.settings.safety_timeout_s:
            wanted = wanted.intersection(self._progress)
        obstacles = await self._find_obstacles(observation, needed | wanted, needed, pins)
        for name in sorted(needed & obstacles.keys() & pins.keys()):
            can_finish = obstacles[name] not in {ISM_IS_IDLE, _NEEDS_UPGRADE}
            remedy = (advise_on_pin if can_finish else advise_release)(name, pins[name])
            raise StepFailedError(
                f"a lifecycle policy has pinned {quote_name(name)} for a shrink, and the node has the last started "
                f"copy of one of its shards; {obstacles[name]}",
                remedy=advise("{}; then try again", remedy),
            )
        if awaited := sorted((needed | wanted) - obstacles.keys()):
            self._start_waiting()
            if shrinking := [name for name in awaited if name in pins]:
                return f"a lifecycle policy to finish shrinking {format_names(shrinking)}"
            return f"the new shard copies of {format_names(awaited)} to start"
        if here:
            self.notes.append(
                f"a lifecycle policy is still shrinking {format_names(sorted(here))}, so a replica may stay unassigned "
                "until it has finished"
            )
        return self._find_merge(observation)

    def _start_waiting(self) -> None:
        if self._start_s is None:
            self._start_s = self._ctx.clock.elapsed_s()

    def _is_ism_about_to_idle(self, observation: Observation) -> bool:
        ctx = self._ctx
        is_uniform = len({node.version for node in observation.nodes}) == 1
        is_upgrade = is_uniform and observation.nodes[0].version != ctx.image.version
        return is_upgrade and not (ctx.policy.downtime or ctx.plan.repair)

    async def _find_obstacles(
        self, observation: Observation, names: Collection[str], needed: Collection[str], pins: Mapping[str, str]
    ) -> dict[str, str]:
        """Return the reason for each of these indices that is not worth waiting for."""
        if not names:
            return {}
        ctx = self._ctx
        await self._update_progress(observation, names)
        if any(name in pins for name in names):
            await self._update_status(observation.nodes[0].engine)
        is_mixed = len({node.version for node in observation.nodes}) > 1
        limit_s = _STALL_FACTOR * ctx.settings.safety_timeout_s
        awaiting_upgrade = frozenset[str]()
        if is_mixed:
            awaiting_upgrade = find_pins_to_old_nodes(observation) | find_shrinks_without_room(observation)
        obstacles = {}
        for name in names:
            if pins.get(name) == ISM_PIN and is_mixed:
                obstacles[name] = ISM_IS_IDLE
            elif name in awaiting_upgrade:
                obstacles[name] = _NEEDS_UPGRADE
            # A failed policy may still be retried, so an index that is needed gets the whole time.
            elif name not in needed and (self._status.is_stopped or name in self._status.failed_indices):
                obstacles[name] = "the policy is not running"
            elif ctx.clock.elapsed_s() - self._progress[name][1] >= limit_s:
                obstacles[name] = f"the shrink has made no progress for {format_duration(limit_s)}"
            elif self._waited_s >= ctx.settings.drain_timeout_s:
                obstacles[name] = f"the task has waited for {format_duration(ctx.settings.drain_timeout_s)}"
        return obstacles

    async def _update_progress(self, observation: Observation, names: Collection[str]) -> None:
        states: dict[str, list[object]] = defaultdict(list)
        copies = [copy for copy in observation.shards if copy.index in names]
        for copy in copies:
            states[copy.index].append((copy.shard, copy.state, copy.node))
        if any(copy.relocating_to or (copy.node and not copy.is_serving) for copy in copies):
            for recovery in await self._ctx.engine.fetch_active_recoveries():
                states[recovery.index].append(recovery.bytes)
        for name in names:
            if name not in self._progress or self._progress[name][0] != states[name]:
                self._progress[name] = states[name], self._ctx.clock.elapsed_s()

    async def _update_status(self, engine: EngineKind) -> None:
        if (now_s := self._ctx.clock.elapsed_s()) >= self._status_at_s + _STATUS_INTERVAL_S:
            self._status_at_s = now_s
            with suppress(EngineError):  # it only shortens the wait
                self._status = await self._ctx.engine.fetch_policy_status(engine)

    def _find_merge(self, observation: Observation) -> str:
        ctx = self._ctx
        if ctx.node.name not in observation.merging_nodes:
            return ""
        self._start_waiting()
        limit_s = ctx.settings.safety_timeout_s
        if self._waits_for_merges and self._waited_s < limit_s:
            return f"a force merge on the node, for up to {format_duration(limit_s)}"
        self.notes.append("the stop interrupts a force merge, which loses no data, but may leave more segments")
        return ""
