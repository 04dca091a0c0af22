"""The log of all commands that Shardlift runs on hosts over SSH: one JSON line each, in the home."""

from __future__ import annotations

import json
import logging
from datetime import UTC, datetime
from logging.handlers import RotatingFileHandler
from pathlib import Path

_BYTES_MAX = 10 * 2**20  # then the file becomes the old one, and the old one goes
# Shardlift repeats these questions several times a second, and they change nothing of a node.
_QUESTIONS = frozenset({"version", "process", "installing", "staged", "ask"})


class CommandLog:
    """Writes to `host-commands/ssh.log`. A command names its task, and the audit log says who began that task."""

    def __init__(self, home: Path) -> None:
        file = home / "host-commands" / "ssh.log"
        file.parent.mkdir(mode=0o700, exist_ok=True)
        self._handler = RotatingFileHandler(file, maxBytes=_BYTES_MAX, backupCount=1, encoding="utf-8", delay=True)

    def __call__(self, host: str, argv: tuple[str, ...], code: int | None, took_s: float, output: str) -> None:
        """Write one line. `code`: None if nobody knows how the command ended."""
        if code == 0 and _QUESTIONS.intersection(argv):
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
