"""The `--watch`, `--until` and `--timeout` options. The last two are stored in the session for the task watcher."""

from enum import StrEnum, auto
from typing import Annotated

import typer

from shardlift.cli.connection.session import get_cli_session
from shardlift.errors import UsageError, parse_value
from shardlift.model.values.numbers import parse_duration


class Milestone(StrEnum):
    APPROVAL = auto()


def _require_watch(context: typer.Context, option: str, value: object) -> None:
    if not context.params.get("watch", True):  # `task watch` has no such option
        raise UsageError(f"{option} requires --watch", field=option, value=value, remedy="add --watch")


def _set_until_option(context: typer.Context, given: Milestone | None) -> Milestone | None:
    if given is not None and not context.resilient_parsing:  # completion has no session
        _require_watch(context, "--until", given)
        get_cli_session(context).until_approval = True
    return given


def _set_timeout(context: typer.Context, given: str | None) -> str | None:
    if given is not None and not context.resilient_parsing:
        _require_watch(context, "--timeout", given)
        timeout_s = parse_value(parse_duration, given, "--timeout")
        if timeout_s <= 0:
            remedy = "specify a duration such as 30m, or omit --timeout to wait indefinitely"
            raise UsageError("the timeout must be greater than 0", field="--timeout", value=given, remedy=remedy)
        get_cli_session(context).deadline.start(timeout_s)
    return given


# Eager, so that the --until and --timeout callbacks can read it.
Watch = Annotated[bool, typer.Option("--watch", is_eager=True, help="Show progress until the task ends.")]
Until = Annotated[
    Milestone | None,
    typer.Option(
        "--until", callback=_set_until_option, help="Stop watching, with exit code 0, when the canary is waiting."
    ),
]
Timeout = Annotated[
    str | None,
    typer.Option(
        "--timeout",
        callback=_set_timeout,
        help="Exit with code 6 after this time, such as 2h. Without a server, stopped nodes rejoin first.",
    ),
]
