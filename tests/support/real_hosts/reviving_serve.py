"""A server that starts again whenever it was killed: `python -m tests.support.real_hosts.reviving_serve HOME POINTS`.

POINTS says where it kills itself (`../engine/crashing_serve.py`). The import of its modules takes most of the time
of a start. So this process imports them once, and each server is a fork of it.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys
from pathlib import Path

from tests.support.engine.crashing_serve import end_leases, main

_SET_DEATH_SIGNAL = 1


def revive(home: Path, points: Path) -> int:
    """Return the exit code of the first server that ends in another way."""
    while True:
        pid = os.fork()
        if pid == 0:
            ctypes.CDLL(None).prctl(_SET_DEATH_SIGNAL, signal.SIGKILL)  # it ends with this process
            os._exit(main(home, points))
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        if code != -signal.SIGKILL:
            return code
        end_leases(home)


if __name__ == "__main__":
    sys.exit(revive(Path(sys.argv[1]), Path(sys.argv[2])))
