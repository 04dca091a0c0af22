"""Summaries of snapshot restores, shared by the CLI and the web UI."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from shardlift.messages.formatting import format_names, format_size, pluralize
from shardlift.messages.quoting import quote_name
from shardlift.model.cluster_objects import format_object_kind
from shardlift.model.restore import IndexRestore

_NOT_OBJECTS = (
    "lifecycle_suspension",
    "ism_assignment",
    "ilm_step",
    "write_block",
    "backing_index",
    "allocation_filter",
    "dependency_check",
    "policy_repository",
    "setting",
)
_NO_ROLLOVER = " It is a write index, so its series no longer rolls over."


@dataclass(frozen=True, slots=True)
class RestoreSummary:
    """The status of a snapshot restore, for display.

    `state`: running, ok or trouble.
    `progress_text`, `fraction_done`: the progress as text and as a fraction.
    `advice`: what to do after a failure. It starts with `cause`.
    """

    state: str
    sentence: str
    progress_text: str
    fraction_done: float
    advice: str = ""
    cause: str = ""


def summarize_restore(
    snapshot: str, cluster: str, indices: Sequence[IndexRestore], total_bytes: int | None = None
) -> RestoreSummary:
    """Summarize the restore of the given indices.

    `total_bytes` is optional, because only the caller that started the restore knows its total size.
    """
    shards = sum(index.shards for index in indices)
    remaining = sum(index.left for index in indices)
    done_bytes = sum(index.done_bytes for index in indices)
    failed = [index for index in indices if index.failed]
    of_all = f" of {format_size(total_bytes)}" if total_bytes else ""
    amount = f"{shards - remaining} of {pluralize(shards, 'shard')}, {format_size(done_bytes)}{of_all}"
    part = done_bytes / total_bytes if total_bytes else (shards - remaining) / max(shards, 1)
    description = f"{pluralize(len(indices), 'index', 'indices')} from the snapshot {quote_name(snapshot)}"
    if any(index.left > index.failed for index in indices):
        return RestoreSummary("running", f"{cluster} is restoring {description}.", amount, part)
    if not failed:
        return RestoreSummary("ok", f"Restored {description} into {cluster}.", amount, 1)
    lost = format_names([quote_name(index.index) for index in failed])
    problem = next((index.problem for index in failed if index.problem), "")
    if known := next((index.cause for index in failed if index.cause), ""):
        cause = f"{known[0].upper()}{known[1:]}."
    elif problem:
        cause = f"The engine reports: {problem.rstrip('.')}."
    else:
        cause = "No node can hold their shards: check the disks and allocation filters."
    return RestoreSummary(
        "trouble",
        f"{cluster} could not restore {lost} from the snapshot {quote_name(snapshot)}.",
        amount,
        part,
        f"{cause} The cluster is red until you delete these new indices. Then restore them again.",
        cause,
    )


def iter_restore_problems(report: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield a (problem, remedy) pair for each problem in a restore report.

    `report` is the JSON form of a `RestoreReport`. Missing objects that share a remedy are reported together.
    """
    groups: dict[tuple[str, str], list[Mapping[str, str]]] = {}
    for obj in report.get("missing", ()):
        # Each refusal mentions its own request, but they share one remedy.
        groups.setdefault((obj["kind"] if obj["kind"] in _NOT_OBJECTS else "", obj["remedy"]), []).append(obj)
    for (kind, remedy), missing in groups.items():
        subject = (
            format_names([quote_name(entry["name"]) for entry in missing])
            if kind
            else f"Missing {format_object_names(missing)}"
        )
        yield f"{subject}: {missing[0]['reason']}", remedy
    differences: dict[tuple[str, str], list[Mapping[str, str]]] = {}
    for obj in report.get("differences", ()):
        differences.setdefault((obj["reason"], obj["remedy"]), []).append(obj)
    for (reason, remedy), differing in differences.items():
        subject = format_object_names(differing, ", ".join)  # all of them, because nothing else lists them
        yield f"{subject[0].upper()}{subject[1:]}: {reason}.", remedy
    for obj in report.get("suspended", ()):
        outcome = "would have deleted within a day"
        if conditions := obj.get("conditions"):
            outcome = f"could have deleted within a day, depending on {format_names(conditions)}"
        problem = (
            f"Suspended the policy {quote_name(obj['policy'])} for {quote_name(obj['index'])}, which it {outcome}."
        )
        yield problem + _NO_ROLLOVER * obj.get("is_write_index", False), "To resume it, send " + obj["resume"]
    unmanaged: dict[tuple[str, str, bool], list[str]] = {}
    for obj in report.get("unmanaged", ()):
        unmanaged.setdefault((obj["policy"], obj["reason"], obj["is_write_index"]), []).append(quote_name(obj["index"]))
    for (policy, reason, is_write_index), names in unmanaged.items():
        outcome = f"cannot continue the ISM policy {quote_name(policy)}" if policy else "received no ISM policy"
        problem = f"{format_names(names)} {outcome}: {reason}."
        yield (
            problem + _NO_ROLLOVER * is_write_index,
            "No policy deletes such an index. Attach one, or delete it later.",
        )
    for warning in report.get("warnings", ()):
        yield warning[0].upper() + warning[1:], ""


def format_object_names(
    objects: Iterable[Mapping[str, Any]], join: Callable[[Sequence[str]], str] = format_names
) -> str:
    """Format object names grouped by kind, such as "ingest pipeline a, b; alias c"."""
    kinds: dict[str, list[str]] = {}
    for obj in objects:
        kinds.setdefault(obj["kind"], []).append(quote_name(obj["name"]))
    return "; ".join(f"{format_object_kind(kind)} {join(names)}" for kind, names in kinds.items())
