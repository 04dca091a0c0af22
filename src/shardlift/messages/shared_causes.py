"""Merging of the warnings that several hops of an upgrade path report for one cause."""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import Any

_Finding = Mapping[str, Any]


def merge_shared_causes(findings: Iterable[_Finding]) -> list[_Finding]:
    """Replace the warnings that have one cause and one remedy with a single warning, at the position of the first."""
    groups: dict[Hashable, list[_Finding]] = defaultdict(list)
    for position, finding in enumerate(_merge_kibana_warnings(list(findings))):
        if finding["severity"] == "warn" and finding.get("version"):
            groups[finding["rule"], finding["subject"], _fill_in_version(finding, ""), finding["remedy"]].append(
                finding
            )
        else:
            groups[position].append(finding)
    return [_merge_versions(group) if len(group) > 1 else group[0] for group in groups.values()]


def _merge_kibana_warnings(findings: list[_Finding]) -> list[_Finding]:
    """Keep only the advice to upgrade one hop at a time, which includes the advice for each hop."""
    between = [finding for finding in findings if finding.get("topic") == "kibana_between_hops"]
    for_each_hop = [finding for finding in findings if finding.get("topic") == "kibana"]
    if not between:
        return findings
    evidence = "; ".join(finding["evidence"] for finding in (*for_each_hop[:1], between[0]))
    merged = {**between[0], "reason": _list_versions_in_reason(between), "evidence": evidence}
    covered = (*between[1:], *for_each_hop)
    return [merged if finding is between[0] else finding for finding in findings if finding not in covered]


def _merge_versions(group: Sequence[_Finding]) -> _Finding:
    """Merge warnings whose reasons differ only in a version. A detail names its versions unless all of them have it."""
    versions_by_detail: dict[str, list[str]] = defaultdict(list)
    for finding in group:
        for detail in finding.get("details", ()):
            versions_by_detail[detail].append(finding["version"])
    details = [
        detail if len(versions) == len(group) else f"{', '.join(versions)}: {detail}"
        for detail, versions in versions_by_detail.items()
    ]
    evidence = "; ".join(dict.fromkeys(finding["evidence"] for finding in group))
    return {**group[0], "reason": _list_versions_in_reason(group), "evidence": evidence, "details": details}


def _list_versions_in_reason(group: Sequence[_Finding]) -> str:
    *others, last = dict.fromkeys(finding["version"] for finding in group)
    return _fill_in_version(group[0], f"{', '.join(others)} and {last}" if others else last)


def _fill_in_version(finding: _Finding, text: str) -> str:
    """Return the finding's reason, with the text in place of its version."""
    return str(finding["reason"]).replace(finding["version"], text)
