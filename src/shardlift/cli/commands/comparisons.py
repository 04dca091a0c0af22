"""The `shardlift compare` command."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer
from rich.text import Text

from shardlift.cli.commands.reports import save_report
from shardlift.cli.connection.client import Document
from shardlift.cli.connection.session import get_api_client, get_cli_session
from shardlift.cli.display.check import format_summary_facts
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.operations import wait_for_operation_or_abort
from shardlift.cli.display.output import AsJson, make_stdout_console, print_json, print_notice
from shardlift.cli.display.summary import add_summary
from shardlift.cli.options.common import ClusterRef
from shardlift.errors import RefusedError, UsageError, parse_value
from shardlift.messages.formatting import format_names
from shardlift.model.defaults import ChangedDefault
from shardlift.model.job import JobKind
from shardlift.model.values import parse_comma_list
from shardlift.model.values.numbers import parse_duration
lazy from shardlift.cli.options.query_file import read_query_file
lazy from shardlift.comparison.gate import parse_selectors

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

_INDENT = 4


def compare(
    context: typer.Context,
    cluster: ClusterRef,
    *,
    to: Annotated[str, typer.Option("--to", help="Version to compare with, such as 3.4.0.")],
    indices: Annotated[
        list[str] | None,
        typer.Option("--indices", help="Index names or patterns. Defaults to one index of each shape."),
    ] = None,
    queries: Annotated[
        Path | None,
        typer.Option("--queries", help="File with your searches: a slow log, console or curl requests, or JSON."),
    ] = None,
    fail_on: Annotated[
        list[str] | None,
        typer.Option(
            "--fail-on",
            help="Findings that cause exit code 3: application (or its parts: file, captured, objects, documents), "
            "generated, scores, warnings.",
        ),
    ] = None,
    listen: Annotated[
        str | None,
        typer.Option("--listen", help="How long to capture live searches. By default, while the sandbox starts."),
    ] = None,
    on: Annotated[str | None, typer.Option("--on", help="Node whose host runs the sandbox.")] = None,
    show_values: Annotated[
        bool, typer.Option("--show-values", help="Show document and query values, including in the report.")
    ] = False,
    report: Annotated[Path | None, typer.Option("--report", help="Also write the result to this HTML file.")] = None,
    as_json: AsJson = False,
) -> None:
    """Check whether your application gets the same results from a new version. The cluster is only read.

    Both versions run the same requests on a copy of the data, in a sandbox on one host. Without --fail-on, the exit
    code is 3 if any request fails or matches different documents, even a generated one.
    """
    body: dict[str, object] = {
        "image": to,
        "indices": indices,
        "on": on,
        "listen_s": None if listen is None else parse_value(parse_duration, listen, "--listen"),
        "values": show_values,
        "fail_on": _parse_fail_on(fail_on) if fail_on else (),
    }
    if report is not None and not report.absolute().parent.is_dir():
        raise UsageError(
            f"{report.parent} is not a directory",
            field="--report",
            value=str(report),
            remedy="specify a file in an existing directory",
        )
    body |= {} if queries is None else _read_queries(queries)
    client = get_api_client(context)
    cluster_id = client.get("clusters", cluster, states=False)["cluster_id"]
    with get_cli_session(context).run_cluster_tasks(cluster_id, [JobKind.COMPARE]):
        started = client.post("clusters", cluster, "comparisons", body=body)
        for omission in started["queries_left_out"]:
            print_notice(
                f"{queries}, line {format_names(omission['names'], omission['count'])}: {omission['reason']}",
                lead="skipped: ",
            )
        wait_for_operation_or_abort(
            client, started["operation"], "stopping the comparison and deleting its sandbox ..."
        )
    comparison = started["comparison_id"]
    result = client.get("clusters", cluster, "comparisons", comparison, values=show_values)
    if as_json:
        print_json(result)
    else:
        render_comparison(result).print()
    if show_values and not all(difference["example"] for difference in result["differences"]):
        print_notice("values are unavailable because another process ran the comparison; run it again to see them")
    if report is not None:
        page = client.get("clusters", cluster, "comparisons", comparison, "report", values=show_values)
        save_report(page["html"], report, "--report")
    if not _has_passed(result):
        raise typer.Exit(RefusedError.exit_code)


def _read_queries(file: Path) -> Document:
    """Return the request fields for a query file, with its path if a later command can read it again."""
    fields = read_query_file(file)
    path = str(file.absolute())
    if file.is_file() and path.isprintable() and not path.startswith(("/dev/stdin", "/dev/fd/", "/proc/")):
        fields["file"] = path
    return fields


def _parse_fail_on(values: list[str]) -> tuple[str, ...]:
    return parse_selectors(parse_comma_list(values) or ("",), "--fail-on")


def _has_passed(result: api.ComparisonDocument) -> bool:
    return bool(gate["passed"] if (gate := result["gate"]) else result["ok"])


def render_comparison(result: api.ComparisonDocument) -> OutputBuffer:
    """Render a comparison: its verdict, the application's findings, other engine changes and details."""
    summary = result["summary"]
    assert summary is not None, "a finished comparison has a summary"
    passed = _has_passed(result)
    state = "warn" if passed != (summary["state"] == "ok") else "ok" if passed else "block"
    output = add_summary(OutputBuffer(make_stdout_console()), {**summary, "state": state})
    _add_coverage_steps(output, summary)
    old, new = (result[end].partition(":")[2] for end in ("from", "to"))
    generated = [entry for entry in result["differences"] if not entry["application"]]
    for difference in (candidate for candidate in result["differences"] if candidate not in generated):
        severe = difference["alters_results"]
        shown = difference["example"] or {
            "request": difference["shape"],
            "old": difference["old"],
            "new": difference["new"],
        }
        lead = Text.assemble(output.get_status_symbol("block" if severe else "warn"), " ")
        output.add_blank_line().text(difference["title"], lead=lead, style="bold" if severe else "")
        responses = {old: shown["old"], new if new != old else "Then": shown["new"]}
        output.add_fields({**difference["places"], "Example": shown["request"], **responses}, indent=_INDENT)
        output.text(difference["remedy"], indent=_INDENT)
    if generated:
        output.add_blank_line().text("Engine changes found only by generated queries", style="bold")
    for difference in generated:
        output.text(difference["title"], lead=Text("- "), indent=2)
        if example := difference["example"]:
            output.add_fields({"Example": example["request"], old: example["old"], new: example["new"]}, indent=_INDENT)
    if generated:
        output.text("Use --report or --json for an example and a remedy for each.", indent=2)
    if changed_defaults := result["changed_defaults"]:
        output.add_blank_line().text("Changed defaults of settings that the cluster does not set", style="bold")
        for change in changed_defaults:
            output.text(
                ChangedDefault(**change).description, lead=Text("- "), indent=2, style="" if change["effect"] else "dim"
            )
    output.add_blank_line().add_fields(format_summary_facts(summary))
    if not passed and state == "warn" and not result["gate"]:
        output.add_blank_line().text("Generated queries cause exit code 3. To ignore them, add --fail-on application.")
    return output


def _add_coverage_steps(output: OutputBuffer, summary: api.SummaryDocument) -> None:
    for step in summary["steps"]:
        output.text(f"{step['title']}. {step['text']}", indent=2)
        if step["command"]:
            output.command(step["command"], indent=_INDENT)
