"""Helpers that run a coroutine in a forked process, which a test can kill. Forking avoids the cost of imports."""

import asyncio
import os
from collections.abc import Callable, Coroutine
from typing import Any


def run_in_child_process(work: Callable[[], Coroutine[Any, Any, object]]) -> int:
    """Run the coroutine in a forked process and return its PID. The caller must reap it with `wait_for_exit_code`."""
    pid = os.fork()
    if pid:
        return pid
    try:
        asyncio.run(work())  # type: ignore[arg-type]
        os._exit(0)
    except BaseException as error:  # noqa: BLE001  (the child must never return into the test)
        os.write(2, repr(error).encode())
        os._exit(1)


def wait_for_exit_code(pid: int) -> int:
    """Wait for the process to exit. Return its exit code, or the negated number of the signal that killed it."""
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
