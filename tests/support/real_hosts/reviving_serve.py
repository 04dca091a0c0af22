"""A server that restarts whenever it is killed: `python -m tests.support.real_hosts.reviving_serve HOME POINTS`.

POINTS lists the events at which it kills itself (see `../engine/crashing_serve.py`). Imports dominate the startup time,
so this process imports the modules once and forks each server.
"""

import ctypes
import os
import signal
import sys
from pathlib import Path

from tests.support.engine.crashing_serve import expire_leases, main

_SET_DEATH_SIGNAL = 1


def serve_with_restarts(home: Path, points: Path) -> int:
    """Restart the server after each SIGKILL. Return its exit code when it exits for any other reason."""
    while True:
        pid = os.fork()
        if pid == 0:
            ctypes.CDLL(None).prctl(_SET_DEATH_SIGNAL, signal.SIGKILL)  # die with the parent process
            os._exit(main(home, points))
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        if code != -signal.SIGKILL:
            return code
        expire_leases(home)


if __name__ == "__main__":
    sys.exit(serve_with_restarts(Path(sys.argv[1]), Path(sys.argv[2])))
