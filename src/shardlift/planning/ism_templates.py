"""Prediction of the ISM policy that a new index gets from an `ism_template`, as in `ManagedIndexCoordinator`."""

import math
from collections.abc import Mapping

from shardlift.model.cluster_objects import Body
from shardlift.planning.restore.patterns import PatternIndex, is_pattern_match


class IsmTemplates:
    """The `ism_template` entries of all policies."""

    def __init__(self, policies: Mapping[str, Body]) -> None:
        self._templates = [
            (policy, template)
            for policy, body in policies.items()
            for template in body["policy"].get("ism_template") or ()
        ]
        self._patterns = PatternIndex(template["index_patterns"] for _, template in self._templates)

    def find_policy(self, name: str, created_ms: float = math.inf) -> str | None:
        """Return the policy that ISM will attach automatically. A template applies only to indices created after it."""
        candidates = [
            (template.get("priority", 0), policy)
            for policy, template in (self._templates[at] for at in self._patterns.find(name))
            if template.get("last_updated_time", 0) < created_ms and not _is_excluded(name, template)
        ]
        return max(candidates)[1] if candidates and not name.startswith(".") else None


def _is_excluded(name: str, template: Body) -> bool:
    return any(is_pattern_match(pattern[1:], name) for pattern in template["index_patterns"] if pattern.startswith("-"))
