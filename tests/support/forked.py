"""Work in a process of its own, which a test may kill. The process starts at once, because it imports nothing."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine
from typing import Any


def fork(work: Callable[[], Coroutine[Any, Any, object]]) -> int:
    """Start the work in a new process, and return its pid. `exit_code` must follow."""
    pid = os.fork()
    if pid:
        return pid
    try:
        asyncio.run(work())  # type: ignore[arg-type]
        os._exit(0)
    except BaseException as error:  # noqa: BLE001  (the child of a test must never come back into it)
        os.write(2, repr(error).encode())
        os._exit(1)


def exit_code(pid: int) -> int:
    """Wait for the end of the process. Return its exit code, or the negative number of the signal that killed it."""
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
