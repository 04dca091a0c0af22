"""A server that kills itself at given events: `python -m tests.support.engine.crashing_serve HOME POINTS`.

POINTS is a file with a JSON list of [what, node, order] entries. The server removes an entry before it crashes, so each
entry triggers only once.
"""

import json
import os
import signal
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

from shardlift.cli.logging_setup import configure_logs
from shardlift.config.settings import Settings
from shardlift.execution.executor import StepEvent
from shardlift.server.serve import run


def main(home: Path, points: Path) -> int:
    def crash_if_listed(event: StepEvent) -> None:
        remaining = json.loads(points.read_text())
        point = [event.kind, event.node, event.order]
        if point in remaining:
            remaining.remove(point)
            points.write_text(json.dumps(remaining))
            os.kill(os.getpid(), signal.SIGKILL)

    configure_logs()
    return run(Settings(home=home, port=0), observer=crash_if_listed)


def expire_leases(home: Path) -> None:
    """Expire the cluster leases of a dead server, so that the next server does not have to wait for them."""
    with closing(sqlite3.connect(home / "shardlift.db", timeout=60)) as database, database:
        database.execute("UPDATE cluster SET lease_until = 0")


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), Path(sys.argv[2])))
