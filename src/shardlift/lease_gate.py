"""Pausing of an asyncio task and all tasks that it has started, similar to SIGSTOP for a process.

The asyncio tasks that run under a cluster lease are controlled by a `PauseGate`. While the gate is closed, none of them
resumes from an `await`. They therefore cannot start a side effect, even if they do not check the lease first (invariant
2).
"""

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import Context, ContextVar, copy_context
from functools import partial
from typing import Any

_gate: ContextVar[PauseGate | None] = ContextVar("gate", default=None)


class PauseGate:
    """A gate that pauses and resumes a group of asyncio tasks.

    The group consists of the current task (`owner`) and the tasks that it starts inside `activate`. The gate takes
    three callbacks:

    `is_open`: returns whether the tasks may run now.
    `is_lost`: returns whether the gate is permanently closed.
    `give_up`: must cancel the owner and call `revoke`. It is called when the gate is permanently closed. It is also
    called when a paused task is canceled, because a task has to run to handle its cancellation.
    """

    def __init__(self, is_open: Callable[[], bool], is_lost: Callable[[], bool], give_up: Callable[[], None]) -> None:
        self.is_open = is_open
        self.is_lost = is_lost
        self.give_up = give_up
        self.owner = asyncio.current_task()
        self.revoked = False
        self.pause_limits_s: list[float] = []
        self._waiters: list[asyncio.Future[None]] = []

    @property
    def pause_limit_s(self) -> float:
        """The maximum pause, in seconds, after which the tasks may still resume. See `limit_pause`."""
        return min(self.pause_limits_s, default=math.inf)

    @contextmanager
    def activate(self) -> Iterator[None]:
        token = _gate.set(self)
        try:
            yield
        finally:
            _gate.reset(token)

    def add_waiter(self) -> asyncio.Future[None]:
        self._waiters.append(asyncio.get_running_loop().create_future())
        return self._waiters[-1]

    def wake_waiters(self) -> None:
        """Let the paused tasks check the gate again."""
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    def revoke(self) -> None:
        """Cancel every task except the owner when it next resumes, even if it is shielded."""
        self.revoked = True
        self.wake_waiters()


class _PausableCoroutine(Coroutine[Any, Any, Any]):
    """A coroutine wrapper that checks the task's gate each time before it resumes."""

    def __init__(self, inner: Coroutine[Any, Any, Any], gate: PauseGate | None) -> None:
        self._inner = inner
        self._deferred: Callable[[], Any] | None = None
        # A task that starts after the revocation is part of the cleanup.
        self._cancelled_by = gate if gate is not None and gate.revoked else None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)  # asyncio and AnyIO inspect `cr_frame` and similar attributes

    def __await__(self) -> Generator[Any, Any, Any]:
        return self._inner.__await__()

    def send(self, value: Any) -> Any:
        if self._deferred is None and _gate.get() is None:
            return self._inner.send(value)
        return self._resume(self._deferred or partial(self._inner.send, value))

    def throw(self, *error: Any) -> Any:
        return self._resume(partial(self._inner.throw, *error))

    def close(self) -> None:
        self._inner.close()

    def _resume(self, step: Callable[[], Any]) -> Any:
        """Advance the coroutine if the gate is open, or return a future for the task to wait on.

        If the task is being canceled, this returns None, so that asyncio delivers the cancellation on the next step.
        """
        self._deferred = None
        gate = _gate.get()
        task = asyncio.current_task()
        if gate is None or task is None or gate is self._cancelled_by:
            return step()
        if not gate.revoked and not gate.is_open():
            if not task.cancelling() and not gate.is_lost():
                self._deferred = step
                return next(iter(gate.add_waiter()))  # as `await` does
            gate.give_up()
            if task is gate.owner:
                return None
        if gate.revoked and task is not gate.owner:
            self._cancelled_by = gate
            task.cancel()
            return None
        return step()


def _create_task(loop: asyncio.AbstractEventLoop, coro: Any, **options: Any) -> asyncio.Task[Any]:
    context = options.get("context")
    return asyncio.Task(
        _PausableCoroutine(coro, _gate.get() if context is None else context.get(_gate)), loop=loop, **options
    )


def enable_pausing() -> None:
    """Make the tasks that the running event loop creates from now on pausable."""
    loop = asyncio.get_running_loop()
    if loop.get_task_factory() is None:
        loop.set_task_factory(_create_task)


def can_pause() -> bool:
    """Return whether a new gate could control the current task. A task has at most one gate."""
    task = asyncio.current_task()
    return task is not None and isinstance(task.get_coro(), _PausableCoroutine) and _gate.get() is None


def get_pause_gate() -> PauseGate | None:
    """Return the gate of the current task."""
    return _gate.get()


def create_unpausable_context() -> Context:
    """Return a copy of the current context in which asyncio tasks are never paused.

    Use it for a shared task that has no side effects of its own.
    """
    context = copy_context()
    context.run(_gate.set, None)
    return context


async def pause_if_gate_closed() -> None:
    if (gate := _gate.get()) is not None and (gate.revoked or not gate.is_open()):
        await asyncio.sleep(0)


@asynccontextmanager
async def defer_pause() -> AsyncIterator[None]:
    """Prevent the current asyncio task from being paused inside the `async with` block.

    A pending pause takes effect on exit. Code inside the block must not act on a cluster or host.
    """
    if _gate.get() is None:
        yield
        return
    token = _gate.set(None)
    try:
        yield
    finally:
        _gate.reset(token)
        await pause_if_gate_closed()


@contextmanager
def limit_pause(limit_s: float) -> Iterator[None]:
    """Limit the length of a pause inside the `with` block.

    If a pause lasts longer than `limit_s` seconds, the paused tasks are canceled instead of resumed.
    """
    gate = _gate.get()
    limits_s = [] if gate is None else gate.pause_limits_s
    limits_s.append(limit_s)
    try:
        yield
    finally:
        limits_s.remove(limit_s)
