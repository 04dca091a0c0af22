"""`shardlift compare`."""

from __future__ import annotations

import codecs
from pathlib import Path
from typing import Annotated

import typer
from rich.text import Text

from shardlift.cli.commands.reports import save
from shardlift.cli.connection.client import Client, Document
from shardlift.cli.connection.session import client_of, session_of
from shardlift.cli.display.check import facts_of
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.operations import finished
from shardlift.cli.display.output import AsJson, print_json, say, stdout
from shardlift.cli.options.common import ClusterRef
from shardlift.errors import RefusedError, UsageError, wrong_value
from shardlift.model.job import JobKind
from shardlift.model.values import WrongValueError
from shardlift.model.values.numbers import duration
from shardlift.text.readable import size

_FILE_MAX = 700 << 10  # as JSON, it must fit into a request
_INDENT = 4


def compare(
    context: typer.Context,
    cluster: ClusterRef,
    *,
    to: Annotated[str, typer.Option("--to", help="The release that is to give the same answers, such as 3.4.0.")],
    indices: Annotated[
        list[str] | None, typer.Option("--indices", help="Names or patterns. By default, one index of each shape.")
    ] = None,
    queries: Annotated[
        Path | None, typer.Option("--queries", help="Your searches: from the console, for _msearch, or as JSON Lines.")
    ] = None,
    listen: Annotated[
        str | None, typer.Option("--listen", help="Catch searches so long. By default, while the sandbox starts.")
    ] = None,
    on: Annotated[str | None, typer.Option("--on", help="Node whose host gets the sandbox.")] = None,
    show_values: Annotated[
        bool, typer.Option("--show-values", help="Show values of documents and queries, also in the report.")
    ] = False,
    report: Annotated[Path | None, typer.Option("--report", help="Also write the verdict to this HTML file.")] = None,
    as_json: AsJson = False,
) -> None:
    """Find out whether a new version gives the same answers. The cluster is only read; Ctrl-C ends the work.

    In a sandbox on one host, both versions answer the same queries on a copy of the data. Exit code 3: something
    fails, or finds other documents.
    """
    body = {"image": to, "indices": indices, "on": on, "listen_s": _seconds(listen), "values": show_values}
    body["queries"] = None if queries is None else _text(queries)
    if report is not None and not report.absolute().parent.is_dir():
        raise UsageError(f"{report.parent} is no folder", field="--report", value=str(report), remedy="name another")
    client = client_of(context)
    cluster_id = client.get("clusters", cluster, states=False)["cluster_id"]
    with session_of(context).working(cluster_id, [JobKind.COMPARE]):
        begun = client.post("clusters", cluster, "comparisons", body=body)
        for one in begun["queries_left_out"]:
            more = f" and {one['count'] - len(one['names'])} more" * (one["count"] > len(one["names"]))
            say(f"{queries}, line {', '.join(one['names'])}{more}: {one['reason']}", lead="left out: ")
        _follow(client, begun["operation"])
    address = ("clusters", cluster, "comparisons", begun["comparison_id"])
    found = client.get(*address, values=show_values)
    if as_json:
        print_json(found)
    else:
        comparison_sheet(found).print()
    if show_values and not all(one["example"] for one in found["differences"]):
        say("there are no values, because another process has done the work; compare again to see them")
    if report is not None:
        save(client.get(*address, "report", values=show_values)["html"], report, "--report")
    if not found["ok"]:
        raise typer.Exit(RefusedError.exit_code)


def _follow(client: Client, operation: Document) -> None:
    try:
        finished(client, operation)
    except KeyboardInterrupt:
        say("ending the comparison, and deleting its sandbox ...")
        client.delete("operations", operation["operation_id"])
        raise


def _seconds(listen: str | None) -> float | None:
    try:
        return None if listen is None else duration(listen)
    except WrongValueError as error:
        raise wrong_value(error, "--listen", listen) from None


def _text(file: Path) -> str:
    """Return the text of the file, as editors and shells of any system have saved it."""

    def wrong(problem: str, remedy: str) -> UsageError:
        return UsageError(f"{file} {problem}", field="--queries", value=str(file), remedy=remedy)

    try:
        with file.open("rb") as source:
            content = source.read(2 * _FILE_MAX + 1)
    except OSError as error:
        raise wrong(f"cannot be read: {error.strerror}", "name a file with searches") from None
    wide = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    if len(content) > _FILE_MAX * (1 + wide):
        raise wrong(f"has more than {size(_FILE_MAX)}", "keep a few searches of each kind")
    try:
        return content.decode("utf-16" if wide else "utf-8-sig")
    except UnicodeError:
        return content.decode("cp1252", errors="replace")


def comparison_sheet(found: Document) -> Sheet:
    """Return the verdict, each difference with its example, and the facts."""
    summary = found["summary"]
    sheet = Sheet(stdout()).headline("ok" if found["ok"] else "block", f"{summary['sentence']}.")
    if summary["detail"]:
        sheet.text(summary["detail"], indent=2)
    old, new = (found[end].partition(":")[2] for end in ("from", "to"))
    for one in found["differences"]:
        mark, shown = sheet.mark("block" if one["breaks"] else "warn"), one["example"] or one
        sheet.blank().text(one["title"], lead=Text.assemble(mark, " "), style="bold" if one["breaks"] else "")
        answers = {old: shown["old"], new if new != old else "Then": shown["new"]}
        sheet.fields({**one["places"], "Example": shown.get("request", one["shape"]), **answers}, indent=_INDENT)
        sheet.text(one["remedy"], indent=_INDENT)
    return sheet.blank().fields(facts_of(summary))
