"""Options that several commands share."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Annotated

import typer

from shardlift.cli.connection.session import session_of
from shardlift.cli.display.output import say
from shardlift.cli.options.completion import cluster_names
from shardlift.errors import UsageError
from shardlift.model.policy import here_words
from shardlift.model.values import WrongValueError, listed, spelled

ROLES = {"data": "ess", "cold": "ess-cold", "client": "ess-client", "master": "ess-master"}
ClusterRef = Annotated[str, typer.Argument(help="Name or id of the cluster.", autocompletion=cluster_names)]
Gate = Annotated[
    list[str] | None,
    typer.Option("--gate", help="Limit that must hold before each node, such as search_latency_ms=200. Repeatable."),
]
Window = Annotated[
    list[str] | None,
    typer.Option("--window", help='Maintenance window, such as "mon-fri 01:00-05:00 Europe/Berlin". Repeatable.'),
]
ByHand = Annotated[
    bool, typer.Option("--by-hand", help="Run the commands on the hosts yourself. Shardlift says which, and waits.")
]
HostCommand = Annotated[
    str | None,
    typer.Option(help="Program that works on the hosts of an adopted cluster; see `shardlift docs hosts`."),
]


def _set_verbose(context: typer.Context, given: bool) -> bool:
    if given and not context.resilient_parsing:  # completion has no session
        session_of(context).verbose = True
    return given


Verbose = Annotated[bool, typer.Option("--verbose", callback=_set_verbose, help="Show all sub-steps, too.")]


def policy_body(
    *,
    canary: bool | None,
    gate: Sequence[str] | None,
    window: Sequence[str] | None,
    by_hand: bool,
    host_command: str | None,
) -> dict[str, object]:
    """Return how a task goes from node to node, as the API wants it."""
    return {
        "canary": canary,
        "gates": gates_of(gate) if gate else None,
        "windows": windows_of(window),
        "by_hand": by_hand,
        "host_command": shlex.split(host_command or ""),
    }


def types_of(text: str) -> str:
    """Return node types in the words of CSS. People also say `data` or `master`. The server checks them."""
    return ",".join(ROLES.get(word, word) for word in map(spelled, listed(text)))


def gates_of(words: Sequence[str]) -> dict[str, str]:
    """Split each `NAME=VALUE`. The server checks names and values. Raises UsageError."""
    named: dict[str, str] = {}
    for word in words:
        name, equals, value = word.partition("=")
        if not equals:
            raise UsageError("a gate is NAME=VALUE", field="--gate", value=word, remedy="such as search_latency_ms=200")
        if name in named:
            raise UsageError("a gate is given twice", field="--gate", value=word, remedy="give each name once")
        named[name] = value
    return named


def windows_of(words: Sequence[str] | None) -> list[str]:
    """Return the windows, and say which local hours those without a time zone are. The server checks them."""
    for word in words or ():
        with suppress(WrongValueError):
            if (here := here_words(word, datetime.now(UTC))) is not None:
                say(f"without a time zone, a window is in UTC: {here}")
    return list(words or ())
