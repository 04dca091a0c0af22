"""Terminal output for snapshot restores: progress, results, and their status in the snapshot list."""

import time
from contextlib import nullcontext
from typing import TYPE_CHECKING

from shardlift.cli.connection.client import NativeApiClient
from shardlift.cli.display.findings import add_remedy
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import make_stdout_console
from shardlift.cli.display.screen import (
    LiveDisplay,
    add_progress_bar,
    add_status_row,
    can_redraw,
    get_spinner_frame,
    print_log_line,
)
from shardlift.errors import NotFoundError
from shardlift.messages.formatting import format_duration, format_names, format_size, pluralize
from shardlift.messages.quoting import command, quote_name
from shardlift.messages.remedy import advise
from shardlift.model.restore import NO_INDICES, IndexRestore
from shardlift.planning.restore.selection import SYSTEM_PREFIXES
from shardlift.summary.restore_summary import (
    RestoreSummary,
    format_object_names,
    iter_restore_problems,
    summarize_restore,
)

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

_POLL_INTERVAL_S = 1.0
_LINES_MAX = 4  # progress log lines
_FINISHED_SHOWN = 3


def wait_for_restore(client: NativeApiClient, started: api.BegunDocument) -> RestoreSummary:
    """Show a restore's progress until no shard is pending. Raises NotFoundError if an index is deleted."""
    summary = _fetch_restore_summary(client, started)
    logged = -1
    redraws = can_redraw()
    started_s = time.monotonic()

    def draw(output: OutputBuffer) -> None:
        add_status_row(
            output,
            get_spinner_frame(output),
            "",
            summary.sentence,
            format_duration(time.monotonic() - started_s),
            indent=0,
        )
        add_progress_bar(output, summary.fraction_done, summary.progress_text)

    with LiveDisplay(draw) if redraws else nullcontext():
        while summary.state == "running":  # the engine always finishes a restore
            if not redraws and logged != (logged := int(summary.fraction_done * _LINES_MAX)):
                print_log_line(f"{summary.sentence.removesuffix('.')}: {summary.progress_text}")
            client.sleep(_POLL_INTERVAL_S)
            summary = _fetch_restore_summary(client, started)
    return summary


def _fetch_restore_summary(client: NativeApiClient, started: api.BegunDocument) -> RestoreSummary:
    response = client.get("clusters", started["cluster_id"], "restores")
    names = started["indices"].values()
    if gone := sorted({*names} - {*response["indices"]}):
        raise NotFoundError(
            f"another client deleted {format_names([*map(quote_name, gone)])} during the restore",
            remedy=(
                advise(
                    "`{}` shows the status of the other indices",
                    command("shardlift snapshot list {}", started["cluster"]),
                )
            ),
        )
    known = {index.index: index for restore in response["restores"] for index in _parse_index_restores(restore)}
    # A relocated primary no longer reports its snapshot, but it only relocates once it is fully restored.
    indices = [known.get(name, IndexRestore(name, started["snapshot"], 0)) for name in names]
    return summarize_restore(started["snapshot"], started["cluster"], indices, started["total_bytes"])


def _parse_index_restores(restore: api.RestoreDocument) -> list[IndexRestore]:
    return [IndexRestore(snapshot=restore["snapshot"], **index) for index in restore["indices"]]


def print_restore_result(
    started: api.BegunDocument, summary: RestoreSummary | None, *, offer_undo: bool = False
) -> None:
    """Print the result of `snapshot restore`. The summary is None with --no-wait."""
    output = OutputBuffer(make_stdout_console())
    cluster = started["cluster"]
    output.add_headline(*_build_headline(started, summary)).add_fields(_build_result_fields(started), indent=2)
    if summary is None:
        output.text("Check the progress:").command(command("shardlift snapshot list {}", cluster))
    elif summary.advice and (undo := _build_undo_command(started)):
        output.text(f"{summary.cause} Restore a different snapshot, or return to the previous data:").command(undo)
    elif summary.advice:
        output.text(summary.advice).command(command("shardlift status {}", cluster))
    for problem, remedy in iter_restore_problems(started):
        output.add_blank_line().add_headline("warn", problem)
        add_remedy(output, remedy[:1].upper() + remedy[1:], started["commands"], indent=2)
    if not_needed := format_object_names(started["not_needed"]):
        output.add_blank_line().text(f"Not restored, because these indices do not need them: {not_needed}.")
        everything = ("shardlift snapshot restore {} {} --indices {}", cluster, started["snapshot"], NO_INDICES)
        output.text("To restore them too:").command(command(*everything))
    if offer_undo and (undo := _build_undo_command(started)):
        output.add_blank_line().text("To return to the previous data:").command(undo)
    output.print()


def _build_undo_command(started: api.BegunDocument) -> str:
    """Return the command that undoes a restore by restoring the safety snapshot.

    Return an empty string if the safety snapshot contains nothing that was replaced.
    """
    unsaved = started["unsaved"]
    saved = [index for index in started["replaced"] if index not in unsaved]
    options = ["--global-state"] * started["global_state"]
    if features := started["feature_states"]:
        options += ["--feature-states", ",".join(features)]
    if not ((saved or options) and started["safety_snapshot"]):
        return ""
    # Without --indices, a restore skips system indices, and is refused if the snapshot has an incomplete index.
    if options or unsaved or any(index.startswith(SYSTEM_PREFIXES) for index in saved):
        options += ["--indices", ",".join(saved) or NO_INDICES]
    words = [started["cluster"], started["safety_snapshot"], *["--replace"] * bool(saved), *options]
    return command("shardlift snapshot restore" + " {}" * len(words), *words)


def _build_headline(started: api.BegunDocument, summary: RestoreSummary | None) -> tuple[str, str]:
    cluster = started["cluster"]
    snapshot = quote_name(started["snapshot"])
    names = started["indices"]
    if summary is None:
        indices = pluralize(len(names), "index", "indices")
        return "running", f"{cluster} is restoring {indices} from the snapshot {snapshot}."
    sentence = summary.sentence if names else f"Restored the snapshot {snapshot} into {cluster}, without its indices."
    if summary.state == "ok" and (missing := started["missing"]):
        return "warn", f"{sentence} Action required: {pluralize(len(missing), 'problem')} below."
    if summary.state == "ok" and started["differences"]:
        return "warn", f"{sentence} It differs from the original cluster, as listed below."
    return summary.state, sentence


def _describe_aliases(started: api.BegunDocument) -> str:
    if started["aliases"]:
        return "as in the snapshot"
    if any(old != new for old, new in started["indices"].items()):
        return "none, because the indices are renamed"
    if started["replaced"]:  # they keep their current aliases
        return ""
    return "see below" if any(entry["kind"] == "alias" for entry in started["missing"]) else "not restored"


def _build_result_fields(started: api.BegunDocument) -> dict[str, object]:
    indices = started["indices"]
    size_bytes = started["total_bytes"]
    left_out = started["left_out"]
    is_same = started["is_compared"] and not (started["differences"] or started["missing"] or started["not_needed"])
    replaced = [
        *map(quote_name, started["replaced"]),
        *["the global state"] * started["global_state"],
        *(f"the feature state {quote_name(feature)}" for feature in started["feature_states"]),
    ]
    return {
        "Indices": format_names([*map(quote_name, indices.values())]),
        "Size": "" if size_bytes is None or not indices else f"{format_size(size_bytes)}, without replicas",
        "Aliases": _describe_aliases(started) if indices else "",
        "Created": format_object_names(started["created"]),
        "Built-in edits": format_object_names(started["overwritten"]),
        "Comparison": "the settings and objects match the original cluster" if is_same else "",
        "Replaced": format_names(replaced),
        "Safety snapshot": started["safety_snapshot"] or ("none" if replaced else ""),
        "Skipped": f"{format_names([*map(quote_name, left_out)])} (system indices)" if left_out else "",
    }


def print_restore_statuses(cluster: str, restores: list[api.RestoreDocument]) -> None:
    """Print all unfinished restores, and the newest finished ones."""
    output = OutputBuffer(make_stdout_console())
    finished = [entry for entry in restores if entry["status"] == "SUCCESS"]
    for restore in (candidate for candidate in restores if candidate not in finished[_FINISHED_SHOWN:]):
        summary = summarize_restore(restore["snapshot"], cluster, _parse_index_restores(restore))
        output.add_headline(summary.state, summary.sentence)
        if summary.state != "ok":
            output.text(summary.advice or f"So far: {summary.progress_text}.", indent=2)
    if restores:
        make_stdout_console().print()
        output.print()
