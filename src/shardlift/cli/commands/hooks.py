"""The `shardlift cluster hook` command, which configures how a node leaves the load balancer before it stops."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Annotated

import typer

from shardlift.cli.connection.session import get_api_client
from shardlift.cli.display.output import AsJson, print_fields, print_json, print_notice
from shardlift.cli.options.common import ClusterRef, normalize_node_types, split_command_option
from shardlift.config.text_files import decode_text, read_file_or_stdin
from shardlift.errors import UsageError
from shardlift.model import DEFAULT_HOOK_TYPES, HookKind, InstanceType, Leftovers
from shardlift.model.values import parse_comma_list

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

_DEFAULT_TYPES = ",".join(DEFAULT_HOOK_TYPES)


def hook(
    context: typer.Context,
    cluster: ClusterRef,
    *,
    haproxy: Annotated[str | None, typer.Option(help="HAProxy runtime socket: a path, or HOST:PORT.")] = None,
    backend: Annotated[list[str] | None, typer.Option(help="HAProxy backend. Repeatable.")] = None,
    command: Annotated[
        str | None,
        typer.Option(
            help="Program to run without a shell, with the placeholders {action}, {node}, {address} and {port}."
        ),
    ] = None,
    url: Annotated[
        str | None,
        typer.Option(help="URL to call, with the same placeholders. @FILE or @- reads it from a file or stdin."),
    ] = None,
    method: Annotated[str, typer.Option(help="Method for --url: POST, PUT or PATCH.")] = "POST",
    header: Annotated[
        list[str] | None,
        typer.Option(help="Headers for --url, as lines 'Name: value'. @FILE or @- reads them from a file or stdin."),
    ] = None,
    none: Annotated[bool, typer.Option("--none", help="Remove the hook.")] = False,
    types: Annotated[str, typer.Option(help="Node types that are behind the load balancer.")] = _DEFAULT_TYPES,
    timeout: Annotated[str, typer.Option(help="Timeout for each call, in seconds or with a unit, such as 1m.")] = "10",
    in_flight_timeout: Annotated[
        str, typer.Option(help="Timeout for the node's in-flight requests, in seconds or with a unit, such as 5m.")
    ] = "60",
    leftovers: Annotated[
        Leftovers,
        typer.Option(
            help="What to do if requests are still in flight after the timeout: fail the task, or log it and continue."
        ),
    ] = Leftovers.FAIL,
    as_json: AsJson = False,
) -> None:
    """Set a cluster's traffic hook. Without options, show the current hook.

    Every user on this machine can see command-line arguments, so put URLs and headers that contain secrets in a file.
    """
    given = _select_hook_option({"--haproxy": haproxy, "--command": command, "--url": url, "--none": none or None})
    _require_parent_option("--backend", backend, "--haproxy", given)
    _require_parent_option("--header", header, "--url", given)
    client = get_api_client(context)
    if given is None:
        _print_hook(client.get("clusters", cluster, states=False), as_json=as_json)
        return
    if none:
        result = client.delete("clusters", cluster, "hook")
    else:
        body = {
            "kind": {"--haproxy": HookKind.HAPROXY, "--command": HookKind.COMMAND}.get(given, HookKind.HTTP),
            "types": _parse_node_types(types),
            "timeout_s": timeout,
            "in_flight_timeout_s": in_flight_timeout,
            "leftovers": leftovers,
            "command": split_command_option(command or "", "--command"),
            "url": "".join(_read_secret_values("--url", [url] if url else [])),
            "method": method.upper(),
            "headers": _read_secret_values("--header", header or []),
            "socket": haproxy or "",
            "backends": backend or [],
        }
        result = client.put("clusters", cluster, "hook", body=body)
    if result["left_out"]:
        advice = "add them again manually" if none else "the new hook will add them again"
        print_notice(f"currently not in the load balancer: {', '.join(result['left_out'])}; {advice}")
    if not none:
        print_notice(
            "tested: every node is in the load balancer"
            if result["tried"]
            else "not tested: the first task that stops a node will call the hook"
        )
    _print_hook(result, as_json=as_json)


def _print_hook(cluster: api.HookAnswer | api.ClusterDocument, *, as_json: bool) -> None:
    if as_json:
        print_json(
            {"cluster_id": cluster["cluster_id"], "name": cluster["name"], "traffic_hook": cluster["traffic_hook"]}
        )
    elif cluster["traffic_hook"] is None:
        print_notice(f"cluster {cluster['name']} has no traffic hook, so clients must retry on another node")
    else:
        print_fields({"cluster": cluster["name"], **format_hook_fields(cluster["traffic_hook"])})


def format_hook_fields(hook: Mapping[str, object] | None) -> dict[str, object]:
    """Format the fields of a traffic hook for display."""
    parts = (hook or {}).items()
    return {name: ", ".join(map(str, value)) if isinstance(value, list) else value for name, value in parts}


def _select_hook_option(kinds: dict[str, object]) -> str | None:
    given = [name for name, value in kinds.items() if value is not None]
    if len(given) > 1:
        raise UsageError(
            f"{given[0]} and {given[1]} are different hooks",
            field=given[1],
            remedy="a cluster can have only one hook: specify one of these options",
        )
    return given[0] if given else None


def _require_parent_option(name: str, value: list[str] | None, parent: str, given: str | None) -> None:
    if value and given != parent:
        raise UsageError(f"{name} requires {parent}", field=name, remedy="specify both options, or neither")


def _read_secret_values(option: str, given: list[str]) -> list[str]:
    """Expand each @FILE argument into its lines, and warn about values that are visible in the process list."""
    values: list[str] = []
    for argument in given:
        if argument.startswith("@"):
            values += _read_lines(option, argument.removeprefix("@"))
        else:
            values.append(argument)
            print_notice(
                f"warning: every user on this machine can see {option} in the process list; if it contains a secret, "
                f"use `{option} @FILE`, or `{option} @-` for standard input"
            )
    return values


def _read_lines(option: str, name: str) -> list[str]:
    try:
        text = decode_text(read_file_or_stdin(name, option))
    except ValueError as error:
        raise UsageError(
            f"{name} cannot be read: {error}", field=option, value=f"@{name}", remedy="save the file as UTF-8"
        ) from None
    lines = [line.strip() for line in text.splitlines() if line.strip()]
    if not lines or (option == "--url" and len(lines) > 1):
        raise UsageError(
            f"{name} has {len(lines)} non-empty lines",
            field=option,
            value=f"@{name}",
            remedy="specify one URL" if option == "--url" else "specify at least one line in the form 'Name: value'",
        )
    return lines


def _parse_node_types(text: str) -> tuple[InstanceType, ...]:
    try:
        return tuple(
            dict.fromkeys(InstanceType(name) for name in parse_comma_list(normalize_node_types(text)) or ("",))
        )
    except ValueError:
        known = ", ".join(InstanceType)
        raise UsageError("unknown node type", field="--types", value=text, remedy=f"the types are {known}") from None
