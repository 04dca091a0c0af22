"""Summaries of snapshot restores, shared by the CLI and the web UI."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from shardlift.model.cluster_objects import kind_label
from shardlift.model.restore import IndexRestore
from shardlift.text.printed import named
from shardlift.text.readable import counted, size, some

_ABOUT_INDICES = ("lifecycle_suspension", "ism_assignment", "backing_index")


@dataclass(frozen=True, slots=True)
class RestoreWords:
    """The status of a snapshot restore, for display.

    `state`: running, ok or trouble.
    `amount`, `part`: the progress as text and as a fraction.
    `advice`: what to do after a failure. It starts with `cause`.
    """

    state: str
    sentence: str
    amount: str
    part: float
    advice: str = ""
    cause: str = ""


def of_restore(
    snapshot: str, cluster: str, indices: Sequence[IndexRestore], total_bytes: int | None = None
) -> RestoreWords:
    """Summarize the restore of the given indices. `total_bytes` is known only to the caller that started it."""
    shards, left = sum(one.shards for one in indices), sum(one.left for one in indices)
    done_bytes, failed = sum(one.done_bytes for one in indices), [one for one in indices if one.failed]
    of_all = f" of {size(total_bytes)}" if total_bytes else ""
    amount = f"{shards - left} of {counted(shards, 'shard')}, {size(done_bytes)}{of_all}"
    part = done_bytes / total_bytes if total_bytes else (shards - left) / max(shards, 1)
    what = f"{counted(len(indices), 'index', 'indices')} from the snapshot {named(snapshot)}"
    if any(one.left > one.failed for one in indices):
        return RestoreWords("running", f"{cluster} is restoring {what}.", amount, part)
    if not failed:
        return RestoreWords("ok", f"Restored {what} into {cluster}.", amount, 1)
    lost = some([named(one.index) for one in failed])
    said = next((one.problem for one in failed if one.problem), "")
    cause = (
        f"The engine reports: {said.rstrip('.')}."
        if said
        else "No node can hold their shards: check the disks and allocation filters."
    )
    return RestoreWords(
        "trouble",
        f"{cluster} could not restore {lost} from the snapshot {named(snapshot)}.",
        amount,
        part,
        f"{cause} The cluster is red until you delete these new indices. Then restore them again.",
        cause,
    )


def restore_notes(report: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield each problem of a `RestoreReport` in JSON form, with its remedy. Equal problems are grouped."""
    groups: dict[tuple[str, str], list[Mapping[str, str]]] = {}
    for one in report.get("missing", ()):
        # Each refusal mentions its own request, but they share one remedy.
        groups.setdefault((one["kind"] if one["kind"] in _ABOUT_INDICES else "", one["remedy"]), []).append(one)
    for (kind, remedy), missing in groups.items():
        subject = some([named(one["name"]) for one in missing]) if kind else f"Missing {object_names(missing)}"
        yield f"{subject}: {missing[0]['reason']}", remedy
    for one in report.get("suspended", ()):
        problem = f"Suspended the policy {named(one['policy'])} for {named(one['index'])}, which it would have deleted."
        yield problem, f"To resume it, send {one['resume']}"
    for warning in report.get("warnings", ()):
        yield warning[0].upper() + warning[1:], ""


def object_names(objects: Iterable[Mapping[str, str]]) -> str:
    """Format object names grouped by kind, such as "ingest pipeline a, b; alias c"."""
    kinds: dict[str, list[str]] = {}
    for one in objects:
        kinds.setdefault(one["kind"], []).append(named(one["name"]))
    return "; ".join(f"{kind_label(kind)} {some(names)}" for kind, names in kinds.items())
