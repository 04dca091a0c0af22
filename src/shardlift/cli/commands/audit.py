"""The `shardlift audit` commands."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, cast

import typer

from shardlift.cli.commands.clusters import Project
from shardlift.cli.connection.session import get_api_client
from shardlift.cli.display.output import AsJson, print_json, print_notice, print_result, print_table
from shardlift.cli.options.log_files import read_log_lines
from shardlift.config.text_files import TEXT_MAX_BYTES, decode_text
from shardlift.errors import ShardliftError, UsageError
from shardlift.messages.formatting import format_timestamp, pluralize
from shardlift.model.audit import CLUSTER_NAMING_ACTIONS
lazy from shardlift.store.audit_chain import verify_lines

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

app = typer.Typer(no_args_is_help=True)

_SHORT_ID_LENGTH = 8  # commands accept an ID prefix


@app.command("list")
def list_(
    context: typer.Context,
    project: Project = None,
    limit: Annotated[int, typer.Option(min=1, max=1000, help="Number of records.")] = 100,
    as_json: AsJson = False,
) -> None:
    """List requested changes, accepted or rejected, and failed sign-ins, newest first. Defaults to all projects."""
    client = get_api_client(context)
    result = client.get("audit", project=project, limit=limit)
    if as_json:
        print_json(result)
        return
    # The newest records come first, so a cluster's removal is listed whenever its other records are.
    names = {
        row["cluster_id"]: row["subject"]
        for row in result["records"]
        if row["action"] in CLUSTER_NAMING_ACTIONS and row["cluster_id"] and row["subject"]
    }
    names |= {cluster["cluster_id"]: cluster["name"] for cluster in client.fetch_all("clusters", project=project)}
    rows = [
        (
            format_timestamp(row["at"]),
            row["actor"],
            row["address"],
            row["action"],
            _describe_target(row, names),
            (row["task_id"] or "")[:_SHORT_ID_LENGTH],
            f"{row['outcome']} {row['code']}".strip(),
        )
        for row in result["records"]
    ]
    columns = ["AT", "WHO", "ADDRESS", "ACTION", "OF", "TASK", "OUTCOME"]
    print_table(columns, rows, empty="no records yet", drop=["ADDRESS", "TASK"])


def _describe_target(row: api.AuditDocument, names: Mapping[str, str]) -> str:
    name = names.get(row["cluster_id"])
    if name and row["subject"].startswith("ignoring "):
        return f"{name}, {row['subject']}"
    return str(name or row["subject"] or row["cluster_id"])


@app.command("verify")
def verify(
    context: typer.Context,
    files: Annotated[
        list[Path] | None, typer.Argument(metavar="[FILE]...", help="Exported files, oldest first. May be compressed.")
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Check whether audit records were modified, removed or inserted. Checks the database by default."""
    if files:
        result = cast("api.VerifiedDocument", asdict(verify_lines(_read_lines(files))))
        if not result["records"] and not result["problem"]:
            raise UsageError(
                f"no records in {', '.join(map(str, files))}",
                remedy="specify files written through SHARDLIFT_AUDIT_FILE or by a syslog server",
            )
    else:
        result = get_api_client(context).get("audit", "verification")
    if result["problem"]:
        fit = f"valid records before it: {result['records']}" if result["records"] else "it is the first record"
        raise ShardliftError(
            f"{result['problem']}; {fit}",
            field="record",
            value=result["problem_id"],
            remedy="compare the log with another copy: the database, an exported file, or your syslog server",
        )
    if result["undigested"]:
        print_notice(
            f"{pluralize(result['undigested'], 'record has', 'records have')} no digest, and cannot be verified. "
            "Such records were either inserted, or written by an older version of Shardlift alongside a newer one"
        )
    if as_json:
        print_json(result)
    elif result["records"]:
        matching = f"all {result['records']} records match their digests"
        if result["records"] == 1:
            matching = "the only record matches its digest"
        print_result(f"{matching}; the latest is record {result['newest_id']}")
    else:
        print_notice("no records yet")


def _read_lines(files: Sequence[Path]) -> Iterator[str]:
    for file in files:
        try:
            for number, line in enumerate(read_log_lines(file, TEXT_MAX_BYTES), 1):
                if len(line) == TEXT_MAX_BYTES:
                    raise OSError(f"line {number} is longer than {TEXT_MAX_BYTES} bytes")  # noqa: TRY301
                # Other programs write to syslog in any encoding. A replaced byte in a record fails its digest.
                yield decode_text(line, "replace", number)
        except UnicodeError as error:
            raise UsageError(
                f"cannot read {file}: {error}", field="FILE", value=str(file), remedy="save the file as UTF-8"
            ) from None
        except OSError as error:
            raise UsageError(
                f"cannot read {file}: {error.strerror or error}",
                field="FILE",
                value=str(file),
                remedy="specify the file named by SHARDLIFT_AUDIT_FILE, or one from a syslog server",
            ) from None
