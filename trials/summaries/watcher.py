"""An observer that computes the summary and the notifications after every commit and every event in the cluster."""

import asyncio
import random
import re
import shlex
import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from shardlift.background.notifications import iter_task_events
from shardlift.errors import EngineError, ShardliftError
from shardlift.model import Cluster
from shardlift.model.requests import Control
from shardlift.polling.monitor import FRESH_S
from shardlift.service.service import Service
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.interceptors import Interceptor, NullInterceptor
from shardlift.store.sqlite import connect
from shardlift.store.sync_connection import NullConnectionHooks, SynchronousConnection
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import ActionKind, Summary, SummaryAction
from shardlift.summary.state_loader import load_cluster_state
from shardlift.summary.summaries import summarize_cluster
from trials.summaries.command_sender import CommandSender
from trials.summaries.printed_commands import iter_error_commands, iter_summary_commands
from trials.summaries.statements import find_contradictions, find_false_alarms, list_offered_actions

if TYPE_CHECKING:
    from trials.trial import Trial

_FAULT = re.compile(r"^ *[\d.]+ (FAULT|KILLED|network:|host:) ")
_ALARMS = {"stalled", "failed"}
_STORED_STATE = """SELECT (SELECT sum(revision) FROM task), (SELECT count(kept) FROM cluster),
    (SELECT group_concat(status || aborting || reindex || coalesce(waiting_for, '')) FROM job)"""
_RUNNING_PATH = "SELECT id FROM job WHERE kind = 'UPGRADE' AND status = 'RUNNING' AND NOT aborting"
_REQUEST_TIMEOUT_S = 3.0  # far longer than the simulated calls of a check
# What an operator may type in any state, and whose error must then advise something that works.
_ATTEMPTS = (
    "task approve", "task reject", "task pause", "task resume", "task retry", "task abort", "task rollback",
    "task finalize", "route resume", "route abort", "snapshot create", "check", "upgrade",
)  # fmt: skip


class _AcceptedError(BaseException):
    """Raised instead of the first change that an accepted request would make to the cluster or a host."""


class _ReadOnlyInterceptor(NullInterceptor):
    async def before_call(self, call: str, where: str, *, effect: bool) -> None:
        if effect:
            raise _AcceptedError(call, where)


class SummaryWatcher:
    """Checks a trial's summaries. Each writer waits after its commit, so that no state is skipped.

    `has_faults`: whether a fault was injected, or the scenario has one that the transcript does not show.
    """

    def __init__(self, trial: Trial, *, has_faults: bool) -> None:
        self._trial = trial
        self._has_faults = has_faults
        self._lines_read = 0
        self._rng = random.Random(trial.scenario.seed ^ 0x5A33)  # noqa: S311  (seeded for reproducibility)
        self._changed = asyncio.Event()
        self._writers: list[asyncio.Event] = []
        self._stored_state: object = None
        self._tried: set[object] = set()
        self._copy_path = trial.path.with_name(f"{trial.path.name}-copy")

    async def wait_for_check(self) -> None:
        """Wait until a commit has been checked, unless it changed nothing that a summary uses, as a renewal does."""
        before, self._stored_state = self._stored_state, self._trial.invariants.query_first_row(_STORED_STATE)
        if before == self._stored_state:
            return
        checked = asyncio.Event()
        self._writers.append(checked)
        self._changed.set()
        await checked.wait()

    async def run(self) -> None:
        """Check after each change, until canceled."""
        trial = self._trial
        handle_event = trial.world.on_event

        def handle_event_and_check(line: str) -> None:
            handle_event(line)
            self._changed.set()

        trial.world.on_event = handle_event_and_check
        service = self._open_service(trial.path, NullInterceptor())
        copy = self._open_service(self._copy_path, _ReadOnlyInterceptor())
        try:
            while True:
                await self._changed.wait()
                self._changed.clear()
                writers, self._writers = self._writers, []
                try:
                    await self._check(service, copy)
                except Exception as error:  # noqa: BLE001  (reported as this trial's result)
                    trial.invariants.report_violation(f"the summary fails: {error!r}")
                for writer in writers:
                    writer.set()
        finally:
            await service.store.database.close()
            await copy.store.database.close()

    def _open_service(self, path: Path, interceptor: Interceptor) -> Service:
        trial = self._trial
        database = connect(path, lambda: SynchronousConnection(path, NullConnectionHooks()))
        backend = SimBackend(trial.world, trial.images, interceptor, trial.build_driver(interceptor))
        return Service(database, backend, trial.settings, trial.clock, "ui")

    async def _check(self, service: Service, copy: Service) -> None:
        """Check the summary of a new reading or, as a page would show it, of a cached one."""
        invariants = self._trial.invariants
        cluster = await service.load_cluster(self._trial.cluster.id)
        state = await load_cluster_state(service, cluster, fresh_s=self._rng.choice((0, FRESH_S)))
        summary = await summarize_cluster(service, state, may_act=True, may_rebuild=True)
        problems = list(find_contradictions(state, summary))
        series = self._trial.series
        self._has_faults |= series is not None and series.is_unavoidable(state.task)
        if not self._was_fault_injected():
            problems += find_false_alarms(state, summary)
            events = iter_task_events(state.task, state.now) if state.task else ()
            problems += [f"comes with the notification {kind}" for kind, _ in events if kind in _ALARMS]
        problems += await self._find_refused_actions(copy, state, summary)
        problems += await self._find_refused_commands(copy, state, summary)
        if problems and not invariants.violations:
            invariants.report_violation(f"the summary {problems[0]}: {summary.sentence}. {summary.detail}")

    def _was_fault_injected(self) -> bool:
        lines = self._trial.invariants.lines
        self._has_faults |= any(map(_FAULT.match, lines[self._lines_read :]))
        self._lines_read = len(lines)
        return self._has_faults

    async def _find_refused_actions(self, copy: Service, state: ClusterState, summary: Summary) -> list[str]:
        """Send each new offer to a copy of the database, and describe the refusals."""
        refusals = []
        for action in list_offered_actions(summary):
            request = partial(_request_action, copy, state.cluster, action)
            if error := await self._send_once(state, action.kind, request):
                refusals.append(f"offers {action.kind}, which is refused ({error.message})")
        return refusals

    async def _find_refused_commands(self, copy: Service, state: ClusterState, summary: Summary) -> list[str]:
        """Send each new command that the summary prints, or that the error of any other command would print."""
        cluster = state.cluster
        sender = CommandSender(copy, cluster, self._trial.build_printed_request())
        printed = dict.fromkeys(iter_summary_commands(state, summary), "prints")
        for words in _ATTEMPTS:
            attempt = shlex.join(["shardlift", *words.split(), cluster.name])
            if error := await self._send_once(state, ("attempt", attempt), partial(sender.send, attempt)):
                printed |= dict.fromkeys(iter_error_commands(error), f"refuses {attempt!r}, and advises")
        refusals = []
        for command, source in printed.items():
            if error := await self._send_once(state, command, partial(sender.send, command)):
                refusals.append(f"{source} {command!r}, which is refused ({error.message})")
        return refusals

    async def _send_once(
        self, state: ClusterState, key: object, request: Callable[[], Awaitable[None]]
    ) -> ShardliftError | None:
        """Send a request to a copy of the database, once in each situation, and return its refusal.

        A text cannot know whether the cluster, a node or a host will respond, so that is no refusal. Neither is a wait
        for a runner, because none works on the copy. Only the request itself verifies the rollback data on the hosts.
        """
        task, path = state.task, state.path
        progress = task and (task.id, task.paused, task.approved, task.execute_times), path and path.begun
        situation = key, state.phase, state.problem, progress
        if situation in self._tried or not self._copy_database(state):
            return None
        self._tried.add(situation)
        try:
            with suppress(_AcceptedError, EngineError, TimeoutError):
                async with asyncio.timeout(_REQUEST_TIMEOUT_S):
                    await request()
        except ShardliftError as error:
            is_damaged = any(kept.damaged for node in self._trial.world.nodes.values() for kept in node.kept.values())
            finds_damage = is_damaged and "rollback data of" in error.message and "has changed" in error.message
            if error.connection_problem is None and "not responding" not in error.message and not finds_damage:
                return error
        return None

    def _copy_database(self, state: ClusterState) -> bool:
        """Copy the database, and return whether the copy still has the summarized task, path and rollback data.

        The copy's lease is free, because a process that works on the cluster only delays a request.
        """
        with closing(sqlite3.connect(self._trial.path)) as source, closing(sqlite3.connect(self._copy_path)) as copy:
            source.backup(copy)
            newest = copy.execute("SELECT id, revision FROM task ORDER BY sequence DESC").fetchone()
            (has_rollback_data,) = copy.execute("SELECT count(kept) FROM cluster").fetchone()
            running = copy.execute(_RUNNING_PATH).fetchone()
            copy.execute("UPDATE cluster SET lease_until = 0")
            copy.commit()
        is_same_task = newest == (state.task and (state.task.id, state.task.revision))
        is_same_path = running == (state.path and (state.path.id,))
        return is_same_task and is_same_path and bool(has_rollback_data) == (state.cluster.kept is not None)


_CONTROLS = {
    ActionKind.PAUSE: Control.PAUSE,
    ActionKind.RESUME: Control.RESUME,
    ActionKind.RETRY: Control.RETRY,
    ActionKind.RESUME_PATH: Control.RETRY,
    ActionKind.STOP_REBUILD: Control.ABORT,
}


async def _request_action(service: Service, cluster: Cluster, action: SummaryAction) -> None:
    """Send the request of an action. Actions that only lead to a page or a command have none."""
    if action.kind in _CONTROLS:
        await service.control(_CONTROLS[action.kind], action.task_id or cluster.id)
    elif action.kind is ActionKind.APPROVE:  # a confirmation names the risk, if there is one
        await service.approve(action.task_id, force=bool(action.confirmation))
    elif action.kind is ActionKind.REJECT:
        await service.reject(action.task_id)
    elif action.kind is ActionKind.ROLLBACK:
        await service.rollbacks.rollback(await service.load_task(action.task_id))
    elif action.kind is ActionKind.FINALIZE:
        await service.rollbacks.finalize(await service.load_task(action.task_id))
    elif action.kind is ActionKind.REBUILD_FOR_PATH:
        await service.upgrade_paths.allow_rebuilds(cluster)
    elif action.kind is ActionKind.START_NODES:
        await service.repairs.start_nodes(
            cluster, [node.name for node in cluster.nodes if action.node in {"", node.name}]
        )
