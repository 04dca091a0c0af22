"""The description of the rehearsals of several nodes."""

from collections.abc import Mapping

from shardlift.messages.formatting import format_names, pluralize
from shardlift.model.host_report import Rehearsal, RehearsalResult
from shardlift.model.stages import Stage

_CAUSES_MAX = 3
_PROBLEMS = (RehearsalResult.FAILED, RehearsalResult.INCONCLUSIVE)


def build_rehearsal_stage(rehearsals: Mapping[str, Rehearsal], took: str) -> Stage:
    """Return the finished stage, with the worst result of any node."""
    results = {rehearsal.result for rehearsal in rehearsals.values()}
    worst = next((result for result in _PROBLEMS if result in results), RehearsalResult.PASSED)
    return Stage("Rehearsal", f"{describe_rehearsals(rehearsals)}, after {took}", worst)


def describe_rehearsals(rehearsals: Mapping[str, Rehearsal]) -> str:
    """Describe the results, given by node name. Failures come first, and every result but a pass has its cause."""
    parts = [f"{result} on {causes}" for result in _PROBLEMS if (causes := format_causes(rehearsals, result))]
    if passed := [rehearsal for rehearsal in rehearsals.values() if rehearsal.result is RehearsalResult.PASSED]:
        earlier = " earlier" if all(rehearsal.is_cached for rehearsal in passed) else ""
        parts.append(f"{RehearsalResult.PASSED} on {pluralize(len(passed), 'node')}{earlier}")
    return "; ".join(parts)


def format_causes(rehearsals: Mapping[str, Rehearsal], result: RehearsalResult) -> str:
    """List the nodes that have this result, grouped by cause. Return an empty string if there are none."""
    nodes: dict[str, list[str]] = {}
    for name, rehearsal in rehearsals.items():
        if rehearsal.result is result:
            nodes.setdefault(rehearsal.problem, []).append(name)
    parts = [f"{format_names(names)} ({cause})" for cause, names in nodes.items()]
    return "; ".join(parts[:_CAUSES_MAX]) + ("; and other nodes" if parts[_CAUSES_MAX:] else "")
