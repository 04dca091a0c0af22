"""Human-readable formatting of numbers, times and lists. `--json` output keeps the raw values."""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

from shardlift.messages.shared_causes import merge_shared_causes

_KIB = 1024
_ENGINES = {"opensearch": "OpenSearch", "elasticsearch": "Elasticsearch"}
_TIERS = 3  # a node with at least this many tiers is shown as a plain data node
_NAMES_SHOWN = 5
_EACH_MAX = 3
_SAME_SUBJECTS_MAX = 20
_COUNT = re.compile(r"(?<!\S)\d{1,12} [a-z]")
_EACH = ", in each case"
_SHORT_S = 10
_MINUTE_S = 60
_HOUR_S = 3600
_DAY_S = 86_400


def format_size(count: float) -> str:
    """Format a byte count in the largest suitable binary unit, such as "166.7 GiB"."""
    for unit in ("B", "KiB", "MiB", "GiB"):
        if round(count, 0 if unit == "B" else 1) < _KIB:
            return f"{count:.{0 if unit == 'B' else 1}f} {unit}"
        count /= _KIB
    return f"{count:.1f} TiB"


def format_duration(seconds: float) -> str:
    """Format a duration in at most two units, such as "3.4 s", "48 s", "12 min 5 s" or "3 h 20 min"."""
    if seconds < _SHORT_S:
        return f"{max(seconds, 0):.1f} s"
    whole = round(seconds)
    for above_s, unit_s, unit, part_s, part in (
        (2 * _DAY_S, _DAY_S, "d", _HOUR_S, "h"),
        (_HOUR_S, _HOUR_S, "h", _MINUTE_S, "min"),
        (_MINUTE_S, _MINUTE_S, "min", 1, "s"),
    ):
        if whole >= above_s:
            rest = whole % unit_s // part_s
            return f"{whole // unit_s} {unit}" + (f" {rest} {part}" if rest else "")
    return f"{whole} s"


def pluralize(count: int, singular: str, plural: str = "") -> str:
    """Format a count with its noun, such as "1 file" or "2 files". The plural defaults to adding an s."""
    return f"{count} {singular if count == 1 else plural or f'{singular}s'}"


def format_release(reference: str) -> str:
    """Convert an image reference such as "opensearch:3.4.0" to a display name such as "OpenSearch 3.4.0"."""
    engine, _, version = reference.partition(":")
    return f"{_ENGINES[engine]} {version}" if engine in _ENGINES else reference


def format_names(names: Sequence[str], total: int = 0) -> str:
    """Join the first few names and count the rest. Pass `total` if `names` is already truncated."""
    total = max(total, len(names))
    suffix = f" and {total - _NAMES_SHOWN} more" if total > _NAMES_SHOWN else ""
    return ", ".join(names[:_NAMES_SHOWN]) + suffix


def format_main_roles(roles: Sequence[str]) -> str:
    """Format the node roles that matter for a rolling upgrade, falling back to other roles if there are none."""
    tiers = [role.removeprefix("data_") for role in roles if role.startswith("data_")]
    data = ["data"] if "data" in roles or len(tiers) >= _TIERS else tiers
    master = ["master"] if {"master", "cluster_manager"} & {*roles} else []
    return ", ".join([*data, *master] or [role for role in roles if role in {"ingest", "ml"}]) or "coordinating"


def format_timestamp(text: object) -> str | None:
    """Format an ISO timestamp in UTC, such as "2026-01-05 02:23:39 UTC". Return None if it is empty."""
    return f"{datetime.fromisoformat(str(text)).astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC" if text else None


def collapse_findings(findings: Iterable[Mapping[str, Any]], others: str = "--json") -> list[Mapping[str, Any]]:
    """Collapse findings with the same rule and reason into one, if there are more than a few.

    A large cluster can have the same finding for thousands of indices. The collapsed finding refers users to `others`,
    such as the `--json` option, for the full list. Findings about the same few subjects differ in substance, so they
    stay.
    """
    groups: dict[tuple[str, str, str], list[Mapping[str, Any]]] = defaultdict(list)
    for finding in findings:
        groups[finding["rule"], finding["severity"], finding["reason"]].append(finding)
    return [
        entry
        for group in groups.values()
        for entry in ([_collapse_group(group, others)] if _is_repetitive(group) else group)
    ]


def _is_repetitive(group: Sequence[Mapping[str, Any]]) -> bool:
    return len({finding["subject"] for finding in group}) > _EACH_MAX or len(group) > _SAME_SUBJECTS_MAX


def _collapse_group(group: list[Mapping[str, Any]], others: str) -> Mapping[str, Any]:
    first = group[0]
    merged = {**first, "subject": format_names(_split_subjects(group)), **_merge_reasons_and_details(group)}
    for part in ("evidence", "remedy"):
        if any(finding[part] != first[part] for finding in group):
            merged[part] = f"for {first['subject']}: {first[part]} (see {others} for the others)"
    return merged


def merge_repeated_findings(findings: Iterable[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Merge the findings that have one cause and one remedy. The terminal, the web UI and the report all show these.

    Findings that differ only in subject and evidence keep all of it, so call `collapse_findings` first to limit it.
    """
    groups: dict[tuple[str, ...], list[Mapping[str, Any]]] = defaultdict(list)
    for finding in findings:
        groups[finding["rule"], finding["severity"], finding["reason"], finding["remedy"]].append(finding)
    return merge_shared_causes(
        {**group[0], "subject": _list_subjects(group), "evidence": _list_evidence(group)}
        | _merge_reasons_and_details(group)
        for group in groups.values()
    )


def _merge_reasons_and_details(group: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """A count in the reason is true of each finding, and must not read as their total."""
    reason = group[0]["reason"]
    if _COUNT.search(reason) and len({finding["subject"] for finding in group}) > 1:
        reason = reason.removesuffix(_EACH) + _EACH
    details = list(dict.fromkeys(detail for finding in group for detail in finding.get("details", ())))
    return {"reason": reason} | ({"details": details} if details else {})


def remove_count(reason: str) -> str:
    """Return what stays the same when the count in a reason changes: the words before it, and the last word."""
    if (count := _COUNT.search(reason)) is None:
        return reason
    return reason[: count.start()] + reason.removesuffix(_EACH).rpartition(" ")[2].removesuffix("s")


def _list_subjects(group: Iterable[Mapping[str, Any]]) -> str:
    return ", ".join(_split_subjects(group))


def _split_subjects(group: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return each name in the findings' subjects once. A truncated list, or a list of shards, stays whole."""
    subjects = (finding["subject"] for finding in group)
    names = (
        name for text in subjects for name in ([text] if text.endswith(" more") or "[" in text else text.split(", "))
    )
    return list(dict.fromkeys(names))


def _list_evidence(group: Sequence[Mapping[str, Any]]) -> str:
    """Join the distinct evidence texts of a group of findings.

    A text that applies to only some of the subjects is prefixed with their names.
    """
    by_evidence: dict[str, list[Mapping[str, Any]]] = defaultdict(list)
    for finding in group:
        if finding["evidence"]:
            by_evidence[finding["evidence"]].append(finding)
    everyone = _list_subjects(group)
    subjects = {evidence: _list_subjects(same) for evidence, same in by_evidence.items()}
    return "; ".join(evidence if names == everyone else f"{names}: {evidence}" for evidence, names in subjects.items())
