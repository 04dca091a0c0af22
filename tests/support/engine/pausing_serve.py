"""A server that suspends itself after given steps of a system index rebuild, so that a test can inject a fault."""

import json
import os
import signal
import sys
import time
from collections.abc import MutableMapping
from pathlib import Path
from typing import Any

import psutil
import structlog

from shardlift.cli.logging_setup import configure_logs
from shardlift.config.settings import Settings
from shardlift.server.serve import run
from tests.support.engine.crashing_serve import expire_leases
from tests.support.engine.server import KillableServer

_POINT_FILE = "pause.json"
_TIMEOUT_S = 900


class PausingServer(KillableServer):
    """The test's handle for the server."""

    def __init__(self, home: Path) -> None:
        super().__init__(home)
        self._arguments = ("tests.support.engine.pausing_serve", str(home))

    def pause_after(self, index: str, step: str) -> None:
        (self.home / _POINT_FILE).write_text(json.dumps([index, step]))

    def wait_until_paused(self) -> None:
        deadline_s = time.monotonic() + _TIMEOUT_S
        while (self.home / _POINT_FILE).exists() or psutil.Process(self.process.pid).status() != psutil.STATUS_STOPPED:
            assert time.monotonic() < deadline_s, (self.home / "server.log").read_text()[-5000:]
            time.sleep(0.1)

    def resume(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        super().kill()
        expire_leases(self.home)


def main(home: Path) -> int:
    point = home / _POINT_FILE

    def pause_if_listed(_logger: object, _level: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
        if "step" in event and point.exists() and json.loads(point.read_text()) == [event.get("index"), event["step"]]:
            point.unlink()
            os.kill(os.getpid(), signal.SIGSTOP)
        return event

    configure_logs()
    structlog.configure(processors=[pause_if_listed, *structlog.get_config()["processors"]])
    return run(Settings(home=home, port=0))


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
