"""A script that runs a command without a server and interrupts it when a sub-step starts.

Polling would miss the short sub-steps. The arguments are the mode (`sigterm`, `timeout` or `kill`), the sub-step's
order, a node to skip, and the command's own arguments. `kill` happens after the sub-step has taken effect, but before
the journal records its result.
"""

import importlib
import os
import signal
import subprocess
import sys
from pathlib import Path

from shardlift.backends.composite import CompositeBackend
from shardlift.cli.connection.session import Session
from shardlift.model import Cluster

_TIMEOUT_S = 900


def run_and_interrupt(home: Path, mode: str, order: int, *arguments: str, but: str = "") -> tuple[int, str]:
    """Run and interrupt a command. Return its exit code and the node at which it was interrupted."""
    result = subprocess.run(
        [sys.executable, "-m", __name__, mode, str(order), but, *arguments],
        env=os.environ | {"SHARDLIFT_HOME": str(home)},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=_TIMEOUT_S,
        check=False,
    )
    print(f"---- {mode} at sub-step {order}\n{result.stderr}")
    return result.returncode, result.stdout.strip()


def main() -> None:
    mode, order, skipped_node = sys.argv[1:4]
    del sys.argv[1:4]
    session, interrupted = Session(), []

    def interrupt(_backends: CompositeBackend, _cluster: Cluster, kind: str, node: str, step: int) -> None:
        if (kind, step) != ("acted" if mode == "kill" else "begun", int(order)) or node == skipped_node or interrupted:
            return
        interrupted.append(node)
        print(node, flush=True)
        if mode == "timeout":
            session.deadline.start(0)
        else:
            os.kill(os.getpid(), signal.SIGKILL if mode == "kill" else signal.SIGTERM)

    CompositeBackend.on_step_event = interrupt  # real hosts do not use this hook
    cli = importlib.import_module("shardlift.cli.main")  # the package has a function of the same name
    cli.Session = lambda: session
    cli.main()


if __name__ == "__main__":
    main()
