"""The `shardlift fault` commands, which inject faults into simulated clusters."""

import json
from typing import TYPE_CHECKING, Annotated

import typer

from shardlift.cli.connection.session import get_api_client
from shardlift.cli.display.output import AsJson, print_fields, print_json, print_notice, print_table
from shardlift.cli.options.completion import complete_cluster_name
from shardlift.errors import UsageError, parse_value
from shardlift.messages.formatting import pluralize
from shardlift.messages.remedy import advise
from shardlift.model import FaultKind
from shardlift.model.values.numbers import parse_duration

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

app = typer.Typer(no_args_is_help=True, help="Inject faults into simulated clusters.")

ClusterRef = Annotated[
    str, typer.Argument(help="Name or ID of a simulated cluster.", autocompletion=complete_cluster_name)
]

_HIDDEN_FIELDS = {"cluster_id", "added_at"}


@app.command("add")
def add(
    context: typer.Context,
    cluster: ClusterRef,
    kind: Annotated[FaultKind, typer.Argument(help="Type of fault.")],
    *,
    node: Annotated[str | None, typer.Option(help="Node name, ID or position (starting at 1).")] = None,
    order: Annotated[int | None, typer.Option(help="step: the sub-step that fails, 0 to 12.")] = None,
    call: Annotated[str | None, typer.Option(help="call: a CSS operation, such as `upgrade_detail`.")] = None,
    status: Annotated[int | None, typer.Option(help="call: HTTP status, 400 to 599. Defaults to 500.")] = None,
    code: Annotated[str | None, typer.Option(help="call: error code, such as CSS.0011.")] = None,
    body: Annotated[str | None, typer.Option(help="call: complete response body, as JSON or text.")] = None,
    delay: Annotated[str | None, typer.Option(help="call: delay before the response in real time, such as 3s.")] = None,
    cut: Annotated[bool, typer.Option("--cut", help="call: close the connection without a response.")] = False,
    factor: Annotated[float | None, typer.Option(help="slow: slowdown factor.")] = None,
    times: Annotated[int | None, typer.Option(help="Number of occurrences. Defaults to 1 for step and call.")] = None,
    message: Annotated[str | None, typer.Option(help="step, call: the error message.")] = None,
    lost: Annotated[bool, typer.Option("--lost", help="call: execute the request, but drop the response.")] = False,
    as_json: AsJson = False,
) -> None:
    """Add a fault to a simulated cluster."""
    request_body = {
        "cluster": cluster,
        "kind": kind,
        "node": node,
        "order": order,
        "call": call,
        "status": status,
        "factor": factor,
        "times": times,
        "message": message,
        "lost": lost or None,
        "code": code,
        "body": body and _parse_json_or_text(body),
        "delay_s": delay and parse_value(parse_duration, delay, "--delay"),
        "cut": cut or None,
    }
    added = get_api_client(context, in_process_only=True).post("faults", body=request_body)
    if as_json:
        print_json(added)
        return
    shown = {name: value for name, value in added.items() if value is not False and name not in _HIDDEN_FIELDS}
    print_fields(shown)


@app.command("list")
def list_(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """List the active faults."""
    _print_faults(get_api_client(context, in_process_only=True).get("faults", cluster=cluster), as_json=as_json)


@app.command("clear")
def clear(
    context: typer.Context,
    cluster: ClusterRef,
    fault: Annotated[str | None, typer.Argument(help="Fault ID.")] = None,
    *,
    every: Annotated[bool, typer.Option("--all", help="Clear all faults.")] = False,
    as_json: AsJson = False,
) -> None:
    """Clear one fault or all faults, and repair their effects."""
    if (fault is None) is not every:
        raise UsageError(
            "specify a fault ID, or --all",
            field="fault",
            value=fault,
            remedy=advise("`shardlift fault list` shows the IDs"),
        )
    client = get_api_client(context, in_process_only=True)
    cleared = client.delete("faults", fault, cluster=cluster) if fault else client.delete("faults", cluster=cluster)
    if not as_json:
        print_notice(f"cleared {pluralize(cleared['total'], 'fault')}")
    _print_faults(cleared, as_json=as_json)


def _parse_json_or_text(text: str) -> object:
    try:
        return json.loads(text)
    except ValueError, RecursionError:
        return text


def _print_faults(response: api.FaultList, *, as_json: bool) -> None:
    if as_json:
        print_json(response)
        return
    rows = [
        (
            fault["fault_id"],
            fault["kind"],
            fault["node"],
            fault["order"],
            fault["call"],
            fault["status"],
            fault["factor"],
            fault["times"],
        )
        for fault in response["faults"]
    ]
    print_table(["ID", "KIND", "NODE", "ORDER", "CALL", "STATUS", "FACTOR", "TIMES"], rows, empty="no faults")
