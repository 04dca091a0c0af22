"""Merging of the warnings that several hops of an upgrade path report for one cause."""

import re
from collections import defaultdict
from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import Any

EDITS_REASON = "Shardlift will change the configuration for "  # followed by the release. Stored tasks contain this text
KIBANA_USES_CLUSTER = "Kibana uses this cluster"
KIBANA_BETWEEN_HOPS = " must run between the hops, but the upgrade path does not wait for it"
_VERSION = re.compile(r"\b\d{1,3}\.\d{1,3}\.\d{1,3}\b")

_Finding = Mapping[str, Any]


def merge_shared_causes(findings: Iterable[_Finding]) -> list[_Finding]:
    """Replace the warnings that have one cause and one remedy with a single warning, at the position of the first."""
    groups: dict[Hashable, list[_Finding]] = defaultdict(list)
    for position, finding in enumerate(_merge_kibana_warnings(list(findings))):
        is_for_one_version = finding["severity"] == "warn" and len(_VERSION.findall(finding["reason"])) == 1
        cause = finding["rule"], finding["subject"], _VERSION.sub("", finding["reason"]), finding["remedy"]
        groups[cause if is_for_one_version else position].append(finding)
    return [_merge_versions(group) if len(group) > 1 else group[0] for group in groups.values()]


def _merge_kibana_warnings(findings: list[_Finding]) -> list[_Finding]:
    """Keep only the advice to upgrade one hop at a time, which includes the advice for each hop."""
    between = [finding for finding in findings if finding["reason"].endswith(KIBANA_BETWEEN_HOPS)]
    for_each_hop = [finding for finding in findings if finding["reason"].startswith(KIBANA_USES_CLUSTER)]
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
            versions_by_detail[detail].append(_get_version(finding))
    details = [
        detail if len(versions) == len(group) else f"{', '.join(versions)}: {detail}"
        for detail, versions in versions_by_detail.items()
    ]
    evidence = "; ".join(dict.fromkeys(finding["evidence"] for finding in group))
    return {**group[0], "reason": _list_versions_in_reason(group), "evidence": evidence, "details": details}


def _list_versions_in_reason(group: Sequence[_Finding]) -> str:
    *others, last = dict.fromkeys(map(_get_version, group))
    return _VERSION.sub(f"{', '.join(others)} and {last}" if others else last, group[0]["reason"])


def _get_version(finding: _Finding) -> str:
    return "".join(_VERSION.findall(finding["reason"])[:1])
