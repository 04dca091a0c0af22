"""Simulated control plane processes that a trial can kill, freeze and resume at any time."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Any

from shardlift.background.loops import Loops, build_loops
from shardlift.config.settings import Settings
from shardlift.execution.backend import ClusterBackend
from shardlift.runner.runner import Runner
from shardlift.service.service import Service
from shardlift.store.sqlite import connect
from shardlift.store.sync_connection import SynchronousConnection
from trials.virtual_time import VirtualClock

_current: ContextVar[SimulatedProcess | None] = ContextVar("process", default=None)


class KilledError(BaseException):
    """Raised to unwind a killed process. No exception handler in Shardlift catches it."""


class SimulatedProcess:
    """A simulated `shardlift serve` process: a service and a runner on the shared database file.

    `points` counts the crash points: after each commit, and before and after each change to a cluster or host. The
    process dies at point number `kill_at`. `on_point` is called at each point, `on_write` before each write
    transaction, and `on_commit` after it.
    """

    def __init__(
        self,
        name: str,
        path: Path,
        backend: Callable[[SimulatedProcess], ClusterBackend],
        *,
        settings: Settings,
        clock: VirtualClock,
        kill_at: int | None = None,
    ) -> None:
        self.name = name
        self.clock = clock
        self.points = 0
        self.kill_at = kill_at
        self.is_listening = False
        self.dead = asyncio.Event()
        self.last_point = ""
        self.on_point: Callable[[str], None] = lambda _what: None
        self.on_write: Callable[[], None] = lambda: None
        self.on_commit: Callable[[], None] = lambda: None
        self.thawed: asyncio.Future[None] | None = None  # None unless the process is frozen
        self._tasks: set[asyncio.Task[Any]] = set()
        self._connections: list[SynchronousConnection] = []
        self._path = path
        self._database = connect(path, self._open_connection)
        self.service = Service(self._database, backend(self), settings, clock, name)

    @property
    def is_alive(self) -> bool:
        return not self.dead.is_set()

    def start(self, *, reap: str | None = None, loops: Loops = Loops.RUNNER, **options: Any) -> asyncio.Task[None]:
        """Start the given background loops.

        `reap`: the name prefix of the dead processes whose leases this process takes over.
        `options`: keyword arguments for the runner.
        """
        return self.create_task(lambda service: self._run_loops(service, service.create_runner(**options), reap, loops))

    def create_task[T](self, work: Callable[[Service], Awaitable[T]]) -> asyncio.Task[T]:
        """Run a coroutine, such as a request, as an asyncio task that freezes and dies with the process."""

        async def run_work() -> T:
            return await work(self.service)

        before = _current.set(self)
        try:
            return asyncio.create_task(run_work())
        finally:
            _current.reset(before)

    async def _run_loops(self, service: Service, runner: Runner, reap: str | None, loops: Loops) -> None:
        """Run the background loops.

        A real server restarts a loop that fails. Here the error propagates instead, so that it fails the trial.
        """
        if reap is not None:
            await service.leases.release_stale_leases(reap)
        self.is_listening = True
        first, *others = (await build_loops(service, runner, loops)).values()
        await (asyncio.gather(first(), *(loop() for loop in others)) if others else first())

    def kill(self) -> None:
        """Kill the process: roll back its open transactions, and stop all its tasks."""
        if self.dead.is_set():
            return
        self.dead.set()
        self.resume()
        for connection in self._connections:
            connection.close()
        for task in self._tasks:
            if task is not asyncio.current_task():
                task.cancel()

    def freeze(self) -> None:
        """Suspend all tasks, like SIGSTOP."""
        if self.thawed is None and self.is_alive:
            self.thawed = _ResumeFuture()

    def resume(self) -> None:
        """Resume all tasks, like SIGCONT."""
        frozen, self.thawed = self.thawed, None
        if frozen is not None and not frozen.done():
            frozen.set_result(None)

    def record_crash_point(self, what: str) -> None:
        """Count a possible crash point. Raises KilledError if the process dies here or is already dead."""
        if self.dead.is_set():
            raise KilledError
        self.points += 1
        self.last_point = what
        self.on_point(what)
        if self.points == self.kill_at:
            self.kill()
        if self.dead.is_set():
            raise KilledError

    async def close(self) -> None:
        """Kill the process and close its database, at the end of a trial."""
        self.kill()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        with suppress(BaseException):
            await self._database.close()

    # Database connection hooks

    def before_statement(self) -> None:
        if self.dead.is_set():
            raise KilledError

    def before_write_lock(self) -> None:
        self.on_write()

    def after_commit(self) -> None:
        self.record_crash_point("commit")
        self.on_commit()

    def _open_connection(self) -> SynchronousConnection:
        connection = SynchronousConnection(self._path, self)
        self._connections.append(connection)
        return connection

    # Task factory hook

    def register_task(self, task: asyncio.Task[Any]) -> None:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


class _ResumeFuture(asyncio.Future[None]):
    """The future that all tasks of a frozen process wait for.

    It cannot be canceled, so a task's timeout only takes effect after the process resumes.
    """

    def cancel(self, msg: object = None) -> bool:
        del msg
        return False


class _FreezableCoroutine(Coroutine[Any, Any, Any]):
    """A coroutine wrapper that makes no progress while its process is frozen."""

    def __init__(self, inner: Coroutine[Any, Any, Any], process: SimulatedProcess) -> None:
        self._inner = inner
        self._process = process
        self._pending_step: Callable[[], Any] | None = None

    def send(self, value: Any) -> Any:
        step = self._pending_step or (lambda: self._inner.send(value))
        return self._run_step(step)

    def throw(self, *error: Any) -> Any:
        return self._run_step(lambda: self._inner.throw(*error))

    def close(self) -> None:
        self._inner.close()

    def __await__(self) -> Generator[Any, Any, Any]:
        return self._inner.__await__()

    def _run_step(self, step: Callable[[], Any]) -> Any:
        frozen = self._process.thawed
        if frozen is None:
            self._pending_step = None
            return step()
        self._pending_step = step
        return next(iter(frozen))  # waits until `resume`, as `await` would


def get_current_process() -> SimulatedProcess | None:
    return _current.get()


def create_process_task(loop: asyncio.AbstractEventLoop, coro: Any, **more: Any) -> asyncio.Task[Any]:
    """Create an asyncio task that belongs to the current simulated process and stops with it."""
    process = more["context"].get(_current) if more.get("context") is not None else _current.get()
    if process is None:
        return asyncio.Task(coro, loop=loop, **more)
    task = asyncio.Task(_FreezableCoroutine(coro, process), loop=loop, **more)
    process.register_task(task)
    return task
