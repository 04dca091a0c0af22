"""Keeps a task waiting while the cluster rejects its credentials, until an operator replaces them."""

import math
from collections.abc import Callable, Collection
from http import HTTPStatus

from shardlift.engine.logins import START_PERIOD_S
from shardlift.errors import ConnectionProblem, EngineError
from shardlift.execution.context import ClusterContext, NewExecutorNeededError
from shardlift.messages.remedy import get_commands
from shardlift.model import NodePlan, Task, Wait, WaitKind
from shardlift.model.wait import CONNECTION_PROBLEM
from shardlift.planning.advice.connection import advise_connection
from shardlift.store.journal import TaskControlState
from shardlift.timing.deadlines import Deadline

_POLL_INTERVAL_S = 2.0


class AccessWait:
    """The wait for valid credentials in one run of a task. `list_stopped` returns the nodes still in progress."""

    def __init__(self, context: ClusterContext, task: Task, list_stopped: Callable[[], Collection[str]]) -> None:
        self._context = context
        self._task = task
        self._list_stopped = list_stopped
        self._started_at_s: dict[str, float] = {}
        self._control: TaskControlState | None = None
        self._deadline: Deadline | None = None
        self._is_reported = False

    def record_join(self, node: NodePlan) -> None:
        """Record that a node has joined, so that its start no longer excuses failed logins while the task waits.

        Any node but a canary may first have to recover the only copy of the security index.
        """
        self._started_at_s[node.name] = self._context.clock.elapsed_s() + (0 if node.canary else START_PERIOD_S)

    async def wait(self) -> None:
        """Wait while the credentials are rejected.

        The wait ends early when an operator acts on the task, and for good after `safety_timeout_s`. It never delays an
        abort, a rollback or a cluster that is down. Raises NewExecutorNeededError if the credentials were replaced.
        """
        context = self._context
        logins = context.engine.logins
        stopped, now_s = self._list_stopped(), context.clock.elapsed_s()
        logins.set_starting_nodes(name for name in stopped if now_s < self._started_at_s.get(name, math.inf))
        is_downtime = self._task.plan.downtime and bool(stopped or self._task.plan.undoes)
        while logins.has_refusals:
            if await context.journal.load_access() != context.cluster.access:
                raise NewExecutorNeededError
            control = await context.journal.load_control_state(self._task.id)
            has_operator_acted = self._control not in (None, control)
            self._control = control
            if has_operator_acted:
                logins.lift()
            if is_downtime or control.aborting:
                return
            if not await self._is_rejected():
                break
            self._deadline = self._deadline or Deadline(context.settings.safety_timeout_s, context.clock.elapsed_s)
            if self._deadline.has_expired() or has_operator_acted:
                return
            await context.clock.sleep(_POLL_INTERVAL_S)
        self._deadline = None
        if self._is_reported:
            await context.journal.record_wait(self._task.id, None)
            self._is_reported = False

    async def _is_rejected(self) -> bool:
        """Try a request, which the throttle may refuse without sending it, and report a rejection on the task."""
        context = self._context
        try:
            await context.engine.fetch_health()
        except EngineError as error:
            if error.status == HTTPStatus.UNAUTHORIZED and not self._is_reported:
                await context.journal.record_wait(self._task.id, self._describe_wait())
                self._is_reported = True
            return error.status == HTTPStatus.UNAUTHORIZED
        return False

    def _describe_wait(self) -> Wait:
        remedy = advise_connection(self._context.cluster, ConnectionProblem.CREDENTIALS)
        evidence = {CONNECTION_PROBLEM: str(ConnectionProblem.CREDENTIALS), "commands": list(get_commands(remedy))}
        return Wait(WaitKind.OTHER, f"credentials that the cluster accepts: {remedy}", evidence)
