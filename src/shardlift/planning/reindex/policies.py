"""How the copy of an index continues the original's ILM policy, and when a policy prevents a rebuild.

The copy gets its policy only after the swap. What it needs for that is taken from the original together with its
definition. If ILM advances the original during the copy, the copy then takes the same steps.
"""

from collections.abc import Iterable, Iterator

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import advise
from shardlift.model import Finding, IndexBody
from shardlift.model.cluster_objects import (
    ILM_POLICY,
    INDEXING_COMPLETE,
    ORIGINATION_DATE,
    ClusterObjects,
    IndexLinks,
    PolicyStep,
)
from shardlift.model.finding import FindingTag
from shardlift.model.lifecycle import is_named_after, parse_ms
from shardlift.model.reindexing import PolicyHandover
from shardlift.planning.lifecycle_dates import find_policy_start_ms, has_rollover_ahead, predict_deletion_ms
from shardlift.planning.reindex.copy_evidence import CopyObstacle
from shardlift.planning.reindex.definitions import POLICY_SETTINGS
from shardlift.planning.reindex.marker import RebuildMarker
from shardlift.planning.rules.rule_input import format_index_setting_request, warns

_PHASES = ("new", "hot", "warm", "cold", "frozen", "delete")
_REPLACING_ACTIONS = frozenset({"shrink", "searchable_snapshot", "downsample"})
_LEGACY_END = "completed"  # the phase after the last one, before Elasticsearch 7.7


def plan_policy_handover(old: IndexBody, objects: ClusterObjects) -> PolicyHandover:
    """Return the settings and the step with which the copy is deleted when the original would have been."""
    settings = {key: old.settings[key] for key in POLICY_SETTINGS if old.settings.get(key)}
    links = objects.indices.get(old.name, IndexLinks())
    if ILM_POLICY not in settings:
        # The lifecycle of a data stream counts from the rollover.
        start_ms = (links.rolled_over_ms or old.settings.get("index.creation_date")) if old.data_stream else None
        return PolicyHandover({ORIGINATION_DATE: str(start_ms)} | settings if start_ms else settings)
    policy = objects.get_ilm_policy(settings[ILM_POLICY])
    if not (start_ms := find_policy_start_ms(links, policy)):
        return PolicyHandover(settings)
    settings[ORIGINATION_DATE] = str(start_ms)
    if links.rolled_over_ms is not None:  # the copy does not record the rollover, so ILM would wait for another
        settings[INDEXING_COMPLETE] = "true"
    step = links.policy_step
    if step is None or step.phase == "new" or has_rollover_ahead(links, policy):
        return PolicyHandover(settings)
    return PolicyHandover(settings, step.phase, step.action)


def is_replacing_index(step: PolicyStep | None) -> bool:
    """Return whether ILM is making another index out of this one. It relies on a write block meanwhile."""
    return step is not None and step.action in _REPLACING_ACTIONS and not step.has_failed


def find_unfinished_replacements(names: Iterable[str], objects: ClusterObjects) -> dict[str, CopyObstacle]:
    """Return the indices that ILM is still making out of others."""
    sources = [name for name, links in objects.indices.items() if is_replacing_index(links.policy_step)]
    tag = None if objects.is_ilm_stopped else FindingTag.PASSES_BY_ITSELF
    return {
        name: CopyObstacle(
            "ILM is still creating it", f"it replaces {quote_name(source)}", "try again when that has finished", tag
        )
        for name in names
        for source in sources
        if is_named_after(name, source)
    }


def find_policy_obstacle(index: str, objects: ClusterObjects, now_ms: int, *, rolls_over: bool) -> CopyObstacle | None:
    """Return why a rebuild would disturb the policy, or make it delete data that it would otherwise keep for now.

    `rolls_over`: the rebuild would roll the index over first.
    """
    links = objects.indices.get(index, IndexLinks())
    if not (name := links.settings.get(ILM_POLICY)):
        return None
    step = links.policy_step
    position = f"the policy {quote_name(name)}" + (f" is at {step.phase}/{step.action}/{step.name}" if step else "")
    removal = advise("{}, after which no policy deletes the index", request("POST {}/_ilm/remove", index))
    tag = FindingTag.PASSES_BY_ITSELF if _is_advancing(step) and not objects.is_ilm_stopped else None
    if is_replacing_index(step):
        remedy = advise("try again when that has finished; or {}", removal)
        return CopyObstacle("ILM is replacing it", position, remedy, tag)
    deletion_ms = predict_deletion_ms(links, objects.get_ilm_policy(name), now_ms if rolls_over else None)
    if deletion_ms is None:
        return None
    if rolls_over and deletion_ms <= now_ms:
        remedy = removal
        if ORIGINATION_DATE in links.settings:
            reset = format_index_setting_request(index, ORIGINATION_DATE, None)
            remedy = advise("{}, so that its age no longer counts from that date; or {}", reset, removal)
        return CopyObstacle("ILM would delete it right after its rollover, with its latest writes", position, remedy)
    is_held_up = step is not None and not step.is_at_end_of_phase and step.phase != "delete"
    if step is not None and (step.phase == _LEGACY_END or (is_held_up and deletion_ms <= now_ms)):
        return CopyObstacle(
            "ILM has not reached its delete phase, but could delete its copy",
            position,
            advise("let ILM delete it: {} shows why it waits; or {}", request("GET {}/_ilm/explain", index), removal),
            tag,
        )
    return None


def _is_advancing(step: PolicyStep | None) -> bool:
    """Return whether the policy continues by itself. ILM repeats a force merge that a restart has interrupted."""
    return step is not None and step.phase != _LEGACY_END and (not step.has_failed or step.action == "forcemerge")


def may_have_removed_original(old: str, marker: RebuildMarker, objects: ClusterObjects, now_ms: int) -> bool:
    """Return whether a policy explains why the original is gone: it has deleted the index, or replaced it."""
    if old in objects.group_by_alias():  # ILM gives the name to the index that replaces it
        return True
    if (ism := marker.ism_handover) is not None:
        return ism.deletion_ms is not None and ism.deletion_ms <= now_ms
    handover = marker.handover
    start_ms = parse_ms(handover.settings.get(ORIGINATION_DATE, ""))
    phases = objects.get_ilm_policy(handover.settings.get(ILM_POLICY, "")).get("phases", {})
    current = _PHASES.index(handover.phase) if handover.phase in _PHASES else 0
    remaining = (phases.get(name, {}) for name in _PHASES[current + (handover.action == "complete") :])
    return start_ms > 0 and any(
        phase.get("actions", {}).keys() & {"delete", *_REPLACING_ACTIONS}
        and start_ms + parse_ms(phase.get("min_age", "")) <= now_ms
        for phase in remaining
    )


def warn_about_repeated_phases(indices: Iterable[str], objects: ClusterObjects) -> Iterator[Finding]:
    """Yield a warning if it is already known that copies cannot be moved to the phase of their originals."""
    managed = {
        name: links
        for name in indices
        if objects.get_ilm_policy((links := objects.indices.get(name, IndexLinks())).settings.get(ILM_POLICY, ""))
    }
    if objects.is_ilm_stopped:
        affected, evidence = list(managed), "ILM is stopped"
        remedy: str = advise("{} before the rebuild", request("POST _ilm/start"))
    else:
        affected = [name for name, links in managed.items() if links.policy_step is None]
        evidence = "the cluster state does not report their phase"
        remedy = "if possible, upgrade to the latest minor version before the rebuild"
    if affected:
        reason = "the new indices will repeat the earlier phases of their lifecycle policy"
        yield warns(format_names(affected), reason=reason, evidence=evidence, remedy=remedy, rule="index_compatible")
