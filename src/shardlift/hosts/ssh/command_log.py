"""A JSON Lines log, in the state directory, of the commands that Shardlift runs over SSH."""

import json
import logging
from datetime import UTC, datetime
from logging.handlers import RotatingFileHandler
from pathlib import Path

_BYTES_MAX = 10 * 2**20  # rotate at this size, keeping one old file
# These verbs run several times a second and do not change the node, so only their failures are logged.
_POLLING_VERBS = frozenset({"version", "process", "installing", "staged", "ask"})


class CommandLog:
    """The writer for `host-commands/ssh.log`.

    To find out who caused a command, look up the task ID from its arguments in the audit log.
    """

    def __init__(self, home: Path) -> None:
        file = home / "host-commands" / "ssh.log"
        file.parent.mkdir(mode=0o700, exist_ok=True)
        self._handler = RotatingFileHandler(file, maxBytes=_BYTES_MAX, backupCount=1, encoding="utf-8", delay=True)

    def __call__(self, host: str, argv: tuple[str, ...], code: int | None, took_s: float, output: str) -> None:
        """Log one command. `code` is None if the outcome is unknown."""
        if code == 0 and _POLLING_VERBS.intersection(argv):
            return
        line = {
            "at": datetime.now(UTC).isoformat(timespec="milliseconds"),
            "host": host,
            "command": argv,
            "exit_code": code,
            "took_s": round(took_s, 3),
            "output": output,
        }
        self._handler.emit(logging.makeLogRecord({"msg": json.dumps(line, ensure_ascii=False)}))

    def close(self) -> None:
        self._handler.close()
