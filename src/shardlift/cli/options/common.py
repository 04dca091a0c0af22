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
from shardlift.errors import UsageError, parse_value
from shardlift.model import policy
from shardlift.model.policy import here_words
from shardlift.model.values import WrongValueError, listed, match_keyword, spelled
from shardlift.model.values.gates import GATE_NAMES, gate_limit, gate_pairs

ROLES = {"data": "ess", "cold": "ess-cold", "client": "ess-client", "master": "ess-master"}
_OTHER_ROLES = {"cluster-manager": "master", "manager": "master", "coordinating": "client", "data-cold": "cold"}
ClusterRef = Annotated[str, typer.Argument(help="Cluster name or ID.", autocompletion=cluster_names)]
Gate = Annotated[
    list[str] | None,
    typer.Option("--gate", help="Limit that must hold before each node, such as search_latency_ms=200. Repeatable."),
]
Window = Annotated[
    list[str] | None,
    typer.Option("--window", help='Maintenance window, such as "mon-fri 01:00-05:00 Europe/Berlin". Repeatable.'),
]
ByHand = Annotated[
    bool, typer.Option("--by-hand", help="Run the commands on the hosts yourself. Shardlift prints them, and waits.")
]
Downtime = Annotated[
    bool,
    typer.Option("--downtime", help="Do a full-cluster restart: stop all nodes together. Required for a single node."),
]
HostCommand = Annotated[
    str | None,
    typer.Option(help="Script that manages the nodes of an adopted cluster. See `shardlift docs hosts`."),
]


def _set_verbose(context: typer.Context, given: bool) -> bool:
    if given and not context.resilient_parsing:  # completion has no session
        session_of(context).verbose = True
    return given


Verbose = Annotated[bool, typer.Option("--verbose", callback=_set_verbose, help="Also show all sub-steps.")]


def policy_body(
    *,
    canary: bool | None,
    gate: Sequence[str] | None,
    window: Sequence[str] | None,
    by_hand: bool,
    host_command: str | None,
    downtime: bool = False,
) -> dict[str, object]:
    """Build the task policy for an API request from the command's options."""
    return {
        "canary": canary,
        "gates": gates_of(gate) if gate else None,
        "windows": windows_of(window),
        "by_hand": by_hand,
        "host_command": words_of(host_command or "", "--host-command"),
        **({"downtime": True} if downtime else {}),  # older servers reject this field
    }


def words_of(command: str, option: str) -> list[str]:
    """Split a command line into a program and its arguments. Raises UsageError for invalid quoting."""
    try:
        return shlex.split(command)
    except ValueError as error:
        raise UsageError(
            f"the command cannot be parsed: {error}", field=option, value=command, remedy="check its quoting"
        ) from None


def types_of(text: str) -> str:
    """Convert role names such as `data` or `cluster_manager` to CSS node types. The server validates them."""
    words = (match_keyword(one, (*_OTHER_ROLES, *ROLES.values())) for one in listed(text))
    return ",".join(ROLES.get(_OTHER_ROLES.get(word, word), word) for word in words)


def gates_of(words: Sequence[str]) -> dict[str, str]:
    """Parse `NAME=VALUE` gates, and print the normalized form of any written differently.

    Raises UsageError for invalid syntax or duplicates. The server validates the names and values.
    """
    named: dict[str, str] = {}
    for word in words:
        pairs = parse_value(gate_pairs, word, "--gate")
        for name, value in pairs:
            if name in named:
                raise UsageError(
                    f"the gate {name} is specified twice", field="--gate", value=word, remedy="specify each gate once"
                )
            named[name] = value
        with suppress(WrongValueError):
            plain = ", ".join(f"{name}={_plain_gate(name, value)}" for name, value in pairs)
            if plain != word and all(name in GATE_NAMES for name, _ in pairs):
                say(f"{'gates' if pairs[1:] else 'gate'}: {plain}")
    return named


def _plain_gate(name: str, value: str) -> str:
    return spelled(value) if name == "on_breach" else f"{gate_limit(name, value):.10g}"


def windows_of(words: Sequence[str] | None) -> list[str]:
    """Return the maintenance windows, and print how each is interpreted, including in local time.

    The server validates them.
    """
    for word in words or ():
        with suppress(WrongValueError):
            plain, here = "; ".join(map(str, policy.Window.all_of(word))), here_words(word, datetime.now(UTC))
            if plain != word and not (here or "").startswith(plain):
                say(f"maintenance window: {plain}")
            if here is not None:
                say(f"without a time zone, a window is in UTC: {here}")
    return list(words or ())
