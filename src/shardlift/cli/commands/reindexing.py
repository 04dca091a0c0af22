"""The `shardlift reindex` command."""

import shlex
from typing import TYPE_CHECKING, Annotated

import typer

from shardlift.cli.connection.session import get_api_client, get_cli_session
from shardlift.cli.display.findings import add_findings
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import AsJson, make_stderr_console, print_json, print_notice, print_table
from shardlift.cli.display.prompts import require_confirmation
from shardlift.cli.display.rebuilds import print_rebuild_results, run_rebuild
from shardlift.cli.options.common import ClusterRef, Repository, SystemIndices
from shardlift.errors import RefusedError
from shardlift.messages.formatting import format_names, format_size
from shardlift.messages.quoting import command, quote_name
from shardlift.messages.rebuilds import (
    UPDATE_DELETION_JOBS,
    describe_rollovers,
)
from shardlift.summary.rebuilds import STOP_DASHBOARDS, describe_missing_snapshots
from shardlift.summary.wording import format_count

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api


def reindex(
    context: typer.Context,
    cluster: ClusterRef,
    *,
    image: Annotated[
        str, typer.Option("--for", help="Image that must be able to open all indices, such as `elasticsearch:9.2.4`.")
    ],
    system_indices: SystemIndices = False,
    no_snapshot: Annotated[
        bool, typer.Option("--no-snapshot", help="Rebuild without taking a snapshot first.")
    ] = False,
    repository: Repository = "",
    check: Annotated[
        bool, typer.Option("--check", help="Only show what would happen, and the indices that are already rebuilt.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Start without prompting for confirmation.")] = False,
    as_json: AsJson = False,
) -> None:
    """Take a snapshot, and rebuild the indices that a newer version cannot open. Ctrl-C allows writes again.

    The new indices have the same documents, mappings, settings and aliases. Their names have the prefix `rebuilt-`, and
    the old names become aliases for them. System indices keep their names.
    """
    client = get_api_client(context)
    body = {"image": image, "system_indices": system_indices, "snapshot": not no_snapshot, "repository": repository}
    plan = client.post("clusters", cluster, "reindex", "checks", body=body)
    if not as_json:
        _print_reindex_plan(plan, image, shows_renamed=check)
    if any(rebuild["new"] == rebuild["index"] for rebuild in plan["rebuilds"]):
        print_notice(STOP_DASHBOARDS)
    operation = None
    if plan["rebuilds"] and not (check or plan["snapshot_blocker"]):
        if not yes:
            rerun = command("shardlift reindex {} --for {} --yes", cluster, image)
            rerun += " --system-indices" * system_indices + " --no-snapshot" * no_snapshot
            _confirm_rebuilds(plan, f"{rerun} --repository {shlex.quote(repository)}" if repository else rerun)
        confirmed = [rebuild["index"] for rebuild in plan["rebuilds"]]
        body["confirmed_indices"] = confirmed
        cluster_id = client.get("clusters", cluster, states=False)["cluster_id"]
        operation = run_rebuild(
            get_cli_session(context), cluster_id, lambda: client.post("clusters", cluster, "reindex", body=body)
        )
    results, snapshots = (operation["results"], operation["snapshots"]) if operation else ([], [])
    if as_json:
        print_json(plan | {"done": operation is not None, "results": results, "snapshots": snapshots})
    elif operation is not None:
        skipped = sum(result["new"] is None and bool(result["warning"]) for result in results)
        rebuilt = format_count(len(results) - skipped, "index", "indices")
        print_rebuild_results(operation, f"Rebuilt {rebuilt} of {cluster} for {image}.")
    if plan["findings"] or plan["snapshot_blocker"]:
        raise typer.Exit(RefusedError.exit_code)


def _confirm_rebuilds(plan: api.ReindexPlanDocument, rerun_command: str) -> None:
    old = format_count(len(plan["rebuilds"]), "old index", "old indices")
    names = plan["not_in_snapshot"]
    unsaved = f" (not in any snapshot: {format_names(names)})" if names else ""
    require_confirmation(f"Rebuild {old}?", f"this deletes {old} after copying them{unsaved}", rerun_command)


def _print_reindex_plan(plan: api.ReindexPlanDocument, image: str, *, shows_renamed: bool) -> None:
    rows = [
        (
            rebuild["index"],
            rebuild["new"] or "nothing: it contains the results of finished tasks",
            None if rebuild["size_bytes"] is None else format_size(rebuild["size_bytes"]),
            "blocked until the new index is complete" if rebuild["blocks_writes"] else "not affected",
        )
        for rebuild in plan["rebuilds"]
    ]
    none = f"{image} can open all indices" if not plan["findings"] else "Shardlift cannot rebuild any of these indices:"
    print_table(["INDEX", "NEW INDEX", "SIZE", "WRITES"], rows, empty=none, drop=["SIZE"])
    output = OutputBuffer(make_stderr_console())
    if rollovers := [target for rebuild in plan["rebuilds"] if (target := rebuild["rollover"])]:
        output.add_blank_line().text(describe_rollovers(rollovers))
    if any(rebuild["new"] not in {None, rebuild["index"]} for rebuild in plan["rebuilds"]):
        output.add_blank_line().text(UPDATE_DELETION_JOBS)
    if plan["repository"]:
        output.add_blank_line().text(
            f"Shardlift first takes a snapshot, in repository {quote_name(plan['repository'])}."
        )
    elif plan["rebuilds"] and (warning := describe_missing_snapshots(plan["not_in_snapshot"])):
        output.add_blank_line().text(warning)
    if plan["renamed"] and shows_renamed:
        output.add_blank_line().text("Already rebuilt:")
        for old, new in plan["renamed"].items():
            output.text(f"{old} is now {new}", indent=2)
    add_findings(output, [*filter(None, [plan["snapshot_blocker"]]), *plan["findings"], *plan["warnings"]]).print()
