"""Options that several commands share."""

import shlex
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Annotated, Any

import typer

from shardlift.cli.connection.session import get_cli_session
from shardlift.cli.display.output import print_notice
from shardlift.cli.options.completion import complete_cluster_name
from shardlift.errors import UsageError, parse_value
from shardlift.model import policy
from shardlift.model.policy import POLICY_OPTIONS, describe_window_in_local_time
from shardlift.model.values import InvalidValueError, match_keyword, normalize_keyword, parse_comma_list
from shardlift.model.values.gates import GATE_NAMES, parse_gate_limit, parse_gate_pairs

ROLES = {"data": "ess", "cold": "ess-cold", "client": "ess-client", "master": "ess-master"}
_ROLE_ALIASES = {"cluster-manager": "master", "manager": "master", "coordinating": "client", "data-cold": "cold"}
ClusterRef = Annotated[str, typer.Argument(help="Cluster name or ID.", autocompletion=complete_cluster_name)]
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
    typer.Option(
        "--host-command",
        help="Script that manages an adopted cluster's nodes. See `shardlift docs hosts#host-commands`.",
    ),
]
Repository = Annotated[
    str, typer.Option(metavar="NAME", help="Snapshot repository to use, now and later. Needed only if it is ambiguous.")
]
SystemIndices = Annotated[
    bool,
    typer.Option(
        "--system-indices",
        help="Also rebuild OpenSearch's system and plugin indices. Requires the admin certificate and a snapshot.",
    ),
]


def _split_rule_ids(options: list[str] | None) -> list[str] | None:
    return options and [rule for option in options for rule in option.replace(",", " ").split()]


IgnoreRule = Annotated[
    list[str] | None,
    typer.Option(
        "--ignore-rule",
        metavar="RULE",
        callback=_split_rule_ids,
        help="Turn this rule's predictions into warnings. Repeatable. See `docs rules`.",
    ),
]


def _set_verbose(context: typer.Context, given: bool) -> bool:
    if given and not context.resilient_parsing:  # completion has no session
        get_cli_session(context).verbose = True
    return given


Verbose = Annotated[bool, typer.Option("--verbose", callback=_set_verbose, help="Also show all sub-steps.")]


def read_policy_options(context: typer.Context) -> dict[str, Any]:
    """Return the values of the command's options that belong in a request's `policy`, by field name."""
    values = {flag: context.params.get(param.name or "") for param in context.command.params for flag in param.opts}
    return {
        name: values[option.flag]
        for name, option in POLICY_OPTIONS.items()
        if values.get(option.flag) not in (None, ()) and not option.is_restart_only
    }


def build_policy_body(context: typer.Context) -> dict[str, Any]:
    """Build the task policy for an API request from the command's options. Raises UsageError."""
    given = read_policy_options(context)
    return given | {
        "gates": parse_gate_options(given.get("gates", ())) or None,
        "windows": read_window_options(given.get("windows")),
        "host_command": split_command_option(given.get("host_command", ""), "--host-command"),
    }


def split_command_option(command: str, option: str) -> list[str]:
    """Split a command line into a program and its arguments. Raises UsageError for invalid quoting."""
    try:
        return shlex.split(command)
    except ValueError as error:
        raise UsageError(
            f"the command cannot be parsed: {error}", field=option, value=command, remedy="check its quoting"
        ) from None


def normalize_node_types(text: str) -> str:
    """Convert role names such as `data` or `cluster_manager` to CSS node types. The server validates them."""
    roles = (match_keyword(name, (*_ROLE_ALIASES, *ROLES.values())) for name in parse_comma_list(text))
    return ",".join(ROLES.get(_ROLE_ALIASES.get(role, role), role) for role in roles)


def parse_gate_options(options: Sequence[str]) -> dict[str, str]:
    """Parse `--gate NAME=VALUE` options into a dict.

    If an option differs from its normalized form, that form is printed. Raises UsageError for invalid syntax or
    duplicates. The server validates the names and values.
    """
    gates: dict[str, str] = {}
    for option in options:
        pairs = parse_value(parse_gate_pairs, option, "--gate")
        for name, value in pairs:
            if name in gates:
                raise UsageError(
                    f"the gate {name} is specified twice", field="--gate", value=option, remedy="specify each gate once"
                )
            gates[name] = value
        with suppress(InvalidValueError):
            normalized = ", ".join(f"{name}={_normalize_gate_value(name, value)}" for name, value in pairs)
            if normalized != option and all(name in GATE_NAMES for name, _ in pairs):
                print_notice(f"{'gates' if pairs[1:] else 'gate'}: {normalized}")
    return gates


def _normalize_gate_value(name: str, value: str) -> str:
    return normalize_keyword(value) if name == "on_breach" else f"{parse_gate_limit(name, value):.10g}"


def read_window_options(options: Sequence[str] | None) -> list[str]:
    """Return the maintenance windows, and print how each is interpreted, including in local time.

    The server validates them.
    """
    for option in options or ():
        with suppress(InvalidValueError):
            normalized, local = (
                "; ".join(map(str, policy.Window.parse_all(option))),
                describe_window_in_local_time(option, datetime.now(UTC)),
            )
            if normalized != option and not (local or "").startswith(normalized):
                print_notice(f"maintenance window: {normalized}")
            if local is not None:
                print_notice(f"without a time zone, a window is in UTC: {local}")
    return list(options or ())
