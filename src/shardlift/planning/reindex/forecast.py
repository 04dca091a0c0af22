"""Prediction of the index rebuilds between the hops of an upgrade path, before its first hop starts."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from shardlift.messages.formatting import format_names, format_release
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, IndexBody, Observation, PlannedHop, ReindexPlan, Severity
from shardlift.model.cluster_objects import ClusterObjects, IndexLinks
from shardlift.model.finding import FindingTag
from shardlift.model.index_roles import IndexRoles
from shardlift.planning.advice.system_indices import is_plugin_index
from shardlift.planning.reindex.exposure import advise_role_reader, exclude_exposed_indices
from shardlift.planning.reindex.plan import plan_rebuilds
from shardlift.planning.reindex.roles import check_role_coverage
from shardlift.planning.rules.impossible_target import find_impossible_target
from shardlift.planning.rules.rule_input import warns

_BACKING_INDEX = re.compile(r"\.ds-(.{1,255}?)(-\d{4}\.\d\d\.\d\d)?-\d{6}")


@dataclass(frozen=True, slots=True)
class RebuildInput:
    """The data for a prediction, besides the observation.

    `mappings`: the `INSPECTED_MAPPING_PATHS` of each index that has any. `read_error` is why they are unknown.
    `objects`: the templates, policies and aliases.
    `system_indices`: whether the request also rebuilds OpenSearch's system indices.
    """

    mappings: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    read_error: str = ""
    roles: IndexRoles = field(default_factory=IndexRoles)
    system_indices: bool = False
    objects: ClusterObjects = field(default_factory=ClusterObjects)


def predict_rebuilds(observation: Observation, hop: PlannedHop, rebuild_input: RebuildInput) -> ReindexPlan:
    """Return the plan that `reindex` would make before this hop.

    All its findings are warnings, because the path can wait before the hop, and some remedies only work at that point.
    """
    names = set(hop.rebuild)
    indices = tuple(index for index in observation.indices if index.name in names)
    if not indices or not observation.nodes:
        return ReindexPlan(())
    nodes = tuple(replace(node, engine=hop.engine, version=hop.version) for node in observation.nodes)
    if find_impossible_target(nodes, hop.image):
        return ReindexPlan(())
    bodies = {name: _build_partial_body(name, rebuild_input) for name in names}
    is_opensearch = hop.engine is EngineKind.OPENSEARCH
    in_place = {
        index.name for index in indices if is_opensearch and rebuild_input.system_indices and is_plugin_index(index)
    }
    roles = IndexRoles() if is_opensearch and rebuild_input.roles.has_elastic_security else rebuild_input.roles
    then = replace(observation, nodes=nodes, indices=indices)
    objects = rebuild_input.objects
    plan = plan_rebuilds(then, hop.image, bodies, in_place, secured=roles.has_elastic_security, objects=objects)
    if not roles.read_error:  # a check often uses a weaker account than the rebuild does
        plan = exclude_exposed_indices(plan, bodies, roles, hop.version)
    findings = [
        replace(
            finding,
            severity=Severity.WARN,
            remedy=advise("when all nodes run {}: {}", format_release(hop.source), finding.remedy),
            tag=FindingTag.PATH_WILL_WAIT,
        )
        for finding in plan.findings
    ]
    if rebuild_input.read_error:
        findings.append(
            warns(
                format_names(hop.rebuild),
                reason="Shardlift cannot predict whether it can rebuild these indices",
                evidence=rebuild_input.read_error,
                remedy="check again",
                rule="index_compatible",
            )
        )
    if roles.read_error and (renamed := [rebuild.index for rebuild in plan.rebuilds if rebuild.is_renaming]):
        findings.append(
            warns(
                format_names(renamed),
                reason="Shardlift cannot rebuild these indices with an account that cannot read the roles",
                evidence=roles.read_error,
                remedy=f"before the rebuild, {advise_role_reader(roles)}",
                rule="index_compatible",
            )
        )
    warnings = (*findings, *plan.warnings, *check_role_coverage(plan.rebuilds, roles))
    return ReindexPlan(plan.rebuilds, warnings=warnings)


def _build_partial_body(name: str, rebuild_input: RebuildInput) -> IndexBody:
    objects = rebuild_input.objects
    settings = {"index.uuid": "", **objects.indices.get(name, IndexLinks()).settings}
    aliases = {alias: body for alias, body in objects.aliases.get(name, {}).items() if body is not None}
    return IndexBody(name, settings, rebuild_input.mappings.get(name, {}), aliases, _infer_data_stream(name))


def _infer_data_stream(index: str) -> str | None:
    return match[1] if (match := _BACKING_INDEX.fullmatch(index)) else None
