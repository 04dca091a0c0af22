"""Logging setup. Logs go to stderr, one line per event, so that `--json` output on stdout stays one document."""

import io
import logging
import sys
import time
from collections.abc import MutableMapping
from typing import Any, TextIO

import structlog
from structlog.typing import ExcInfo

from shardlift.messages.quoting import to_printable

_SHOWN_BY_COMMANDS = {"sub-step failed", "upgrade path waits", "new_zone", "unknown_name"}
# These events help to size a server. They resolve themselves, so the user of a command has nothing to do.
_ONLY_FOR_SERVERS = {"leases renewed late", "last_use_not_noted"}
_REPEAT_AFTER_S = 300.0


def configure_logs(*, as_json: bool = False) -> None:
    """Configure logging for this process. Call this once, before anything is logged.

    With `as_json`, each line is a JSON document with the fields described in docs/production.md.
    """
    # Plain tracebacks. The default ones print local variables, which may be secrets.
    in_json = (structlog.processors.format_exc_info, structlog.processors.JSONRenderer(default=str))
    in_text = (
        _escape_event_values,
        structlog.dev.ConsoleRenderer(colors=sys.stderr.isatty(), exception_formatter=_write_traceback),
    )
    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            *(in_json if as_json else in_text),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
        # Look up stderr for each line, because `--watch` replaces it while it shows the progress.
        logger_factory=lambda *_: structlog.PrintLogger(sys.stderr),
    )
    logging.basicConfig(handlers=[_LibraryLogHandler()])


def _escape_event_values(_logger: object, _method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Escape control characters in log values, which can contain untrusted names."""
    return {key: to_printable(value) if isinstance(value, str) else value for key, value in event.items()}


def _write_traceback(file: TextIO, error: ExcInfo) -> None:
    text = io.StringIO()
    structlog.dev.plain_traceback(text, error)
    file.write("\n".join(map(to_printable, text.getvalue().split("\n"))))


class _LibraryLogHandler(logging.Handler):
    """Forwards warnings and errors from standard library logging to structlog."""

    def emit(self, record: logging.LogRecord) -> None:
        log = structlog.get_logger()
        write = log.error if record.levelno >= logging.ERROR else log.warning
        write(record.getMessage(), library=record.name, exc_info=record.exc_info)


def configure_cli_logs() -> None:
    """Log only warnings and errors, as plain sentences, because the command itself reports everything else."""
    structlog.configure(
        processors=[_escape_event_values, _RepetitionFilter(), _render_cli_event],
        wrapper_class=structlog.make_filtering_bound_logger(logging.WARNING),
    )


class _RepetitionFilter:
    """Drops an event that was shown recently. Loops that retry every few seconds would flood the terminal."""

    def __init__(self) -> None:
        self._shown_s: dict[str, float] = {}

    def __call__(self, _logger: object, _level: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
        key, now_s = repr(event), time.monotonic()
        if key in self._shown_s and now_s - self._shown_s[key] < _REPEAT_AFTER_S:
            raise structlog.DropEvent
        self._shown_s[key] = now_s
        return event


def _render_cli_event(_logger: object, level: str, event: MutableMapping[str, Any]) -> str:
    """Render a log event as plain text in the form "warning: event (context): reason"."""
    name = event.pop("event")
    error = event.pop("exc_info", None)
    remedy = event.pop("remedy", None)
    if name in _SHOWN_BY_COMMANDS | _ONLY_FOR_SERVERS:
        raise structlog.DropEvent
    reasons = [str(event.pop(key)) for key in ("reason", "error") if key in event]
    context = f" ({', '.join(f'{key} {to_printable(value)}' for key, value in event.items())})" if event else ""
    message = ": ".join(("warning" if level == "warning" else "error", f"{name.replace('_', ' ')}{context}", *reasons))
    text = io.StringIO()
    text.write(f"{message}\nremedy: {remedy}" if remedy else message)
    if isinstance(error, BaseException):
        error = type(error), error, error.__traceback__
    if error and (exc_info := error if isinstance(error, tuple) else sys.exc_info())[0] is not None:
        _write_traceback(text, exc_info)  # only bugs have a traceback
    return text.getvalue()
