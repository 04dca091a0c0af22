"""Selection of the nodes that a zone migration, node replacement or restart affects.

This module uses only stored cluster data. The admission checks examine the live cluster afterwards.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from shardlift.errors import NotFoundError, RefusedError, UsageError
from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.remedy import advise
from shardlift.model import (
    AWARENESS_ATTRIBUTES,
    AZ_MIGRATE,
    MULTI_AZ_CHANGE,
    Cluster,
    Finding,
    InstanceType,
    Node,
    Severity,
    Strategy,
    TaskKind,
    ZoneChange,
)
from shardlift.model.requests import Intent, MigrateRequest, Move, ReplaceRequest, RestartRequest
from shardlift.model.values import normalize_keyword, parse_comma_list
from shardlift.model.values.names import format_name_suggestion
from shardlift.planning.full_restart_options import validate_full_restart_options
from shardlift.planning.plan.zone_changes import plan_zone_changes
from shardlift.service.tasks.node_selection import resolve_node, select_nodes_by_name, select_nodes_by_zone

ALL = "all"
ACTIONS = {MigrateRequest: "az_migrate", ReplaceRequest: "replace", RestartRequest: "restart"}  # Audit log actions.
ZONE = re.compile(r"[A-Za-z0-9_.-]{1,64}")
ZONE_KNOWN = "zone_known"


def build_move_intent(cluster: Cluster, request: Move, spare_hosts: Mapping[str, str] | None) -> Intent:
    """Determine which nodes a request affects, and how. A zone migration must have passed `check_migration`.

    `spare_hosts`: the zone of each host that nodes can move to, or None if nodes stay on their hosts.
    """
    if request.policy.downtime and not isinstance(request, RestartRequest):
        reason = "only upgrades and restarts support --downtime"
        raise UsageError(reason, field="downtime", value="true", remedy="omit it")
    if isinstance(request, MigrateRequest):
        intent = _build_migration_intent(cluster, request)
        if spare_hosts is not None:
            intent = replace(intent, hosts=_assign_spare_hosts(cluster, intent.to_zones, spare_hosts))
        return intent
    if isinstance(request, ReplaceRequest):
        return _build_replacement_intent(cluster, request, spare_hosts or {})
    return _build_restart_intent(cluster, request)


def check_migration(
    cluster: Cluster, request: MigrateRequest, known_zones: frozenset[str], *, closed: bool
) -> tuple[Finding, ...]:
    """Validate the parts of a migration request that do not depend on current node placement.

    This can be called even while a task is moving nodes. Returns a warning for each target zone that is not in
    `known_zones`.

    If `closed` is true, an unknown zone raises NotFoundError instead. A zone that differs from a known zone only in
    letter case always raises NotFoundError. Raises UsageError for an invalid `inst_type`, `source_az` or `target_az`.
    """
    select_nodes_by_type(cluster, request.inst_type, "inst_type")
    source = _parse_zones(request.source, "source_az")
    target = _parse_zones(request.target, "target_az")
    if _get_migration_type(request, target) == AZ_MIGRATE:
        _require_one_source_and_target_zone(source, target)
    if not known_zones & {*source}:
        raise _make_empty_zone_error(request, known_zones)
    unknown = [zone for zone in target if zone not in known_zones]
    by_lowercase = {zone.lower(): zone for zone in sorted(known_zones)}
    if mistyped := next((zone for zone in unknown if zone.lower() in by_lowercase), None):
        intended = by_lowercase[mistyped.lower()]
        raise NotFoundError(
            f"there is no zone {mistyped}, but there is a zone {intended}",
            field="target_az",
            value=mistyped,
            remedy=f"use {intended}; if you mean a new zone, add {mistyped} to SHARDLIFT_ZONES",
        )
    if unknown and closed:
        hint = format_name_suggestion(unknown[0], sorted(known_zones))
        if others := sorted(known_zones - {*source}):
            hint += f"choose from {', '.join(others)}, or "
        raise NotFoundError(
            f"unknown zone {unknown[0]}",
            field="target_az",
            value=unknown[0],
            remedy=f"{hint}add the zone to SHARDLIFT_ZONES",
        )
    return tuple(
        Finding(
            ZONE_KNOWN,
            Severity.WARN,
            zone,
            "this zone is new: the project has no nodes in it",
            f"the known zones are {format_names(sorted(known_zones - {''}))}",
            "check the spelling; if you list your zones in SHARDLIFT_ZONES, Shardlift rejects all others",
        )
        for zone in unknown
    )


def _build_migration_intent(cluster: Cluster, request: MigrateRequest) -> Intent:
    """Assign nodes to target zones, either from one zone to another or evenly across several.

    The request must have passed `check_migration`. Raises UsageError if no node has to move.
    """
    nodes = select_nodes_by_type(cluster, request.inst_type, "inst_type")
    source = _parse_zones(request.source, "source_az")
    target = _parse_zones(request.target, "target_az")
    current_zones = frozenset(node.zone for node in nodes)
    if not current_zones & {*source}:
        raise _make_empty_zone_error(request, current_zones)
    migrate_type = _get_migration_type(request, target)
    if migrate_type == AZ_MIGRATE:
        moves: Mapping[str, str] = {node.name: target[0] for node in nodes if node.zone == source[0]}
    else:
        moves = plan_zone_changes(nodes, source, target)
    if not moves:
        raise UsageError(
            f"no node has to move from {request.source} to be spread over {request.target}",
            field="target_az",
            value=request.target,
            remedy="choose different zones",
        )
    return Intent(
        kind=TaskKind.AZ_MIGRATION,
        strategy=Strategy.DRAIN,
        selected_nodes=frozenset(moves),
        to_zones=moves,
        zones=ZoneChange(
            request.inst_type, migrate_type, request.source, request.target, _group_by_final_zone(nodes, moves)
        ),
        agency=request.agency,
        backup_check=request.backup_check,
        policy=request.policy,
    )


def _assign_spare_hosts(
    cluster: Cluster, to_zones: Mapping[str, str], spare_hosts: Mapping[str, str]
) -> Mapping[str, str]:
    """Assign each node a spare host in its new zone. Raises UsageError if there are not enough."""
    free = sorted(spare_hosts)
    hosts: dict[str, str] = {}
    for name, zone in to_zones.items():
        host = next((candidate for candidate in free if spare_hosts[candidate] == zone), None)
        if host is None:
            needed = sum(target_zone == zone for target_zone in to_zones.values())
            available = [*spare_hosts.values()].count(zone)
            raise UsageError(
                f"{pluralize(needed, 'node')} of {cluster.name} would move to {zone}, "
                f"which has {pluralize(available, 'spare host')}",
                field="cluster",
                value=zone,
                remedy=advise("register more: `shardlift host add {} HOST --zone {}`", cluster.name, zone),
            )
        free.remove(host)
        hosts[name] = host
    return hosts


def _build_replacement_intent(cluster: Cluster, request: ReplaceRequest, spare_hosts: Mapping[str, str]) -> Intent:
    """Build the `Intent` for a node replacement.

    The node keeps its ID, name and zone. Raises NotFoundError for an unknown node.
    """
    node = resolve_node(cluster, request.node, "node")
    if node.zone and (zone := spare_hosts.get(request.host, node.zone)) != node.zone:
        reason = f"{request.host} is in zone {zone}, but {node.name} is in {node.zone}"  # The engine cannot tell.
        raise UsageError(reason, field="host", value=request.host, remedy="choose a host in the node's zone")
    return Intent(
        kind=TaskKind.REPLACING,
        strategy=Strategy.DRAIN if request.migrate_data else Strategy.IN_PLACE,
        selected_nodes=frozenset({node.name}),
        discards_data=not request.migrate_data,
        hosts={node.name: request.host} if request.host else {},
        agency=request.agency,
        policy=request.policy,
    )


def _build_restart_intent(cluster: Cluster, request: RestartRequest) -> Intent:
    """Build the `Intent` for an in-place restart.

    Only shards without replicas are moved off the nodes. Raises UsageError if the request is invalid.
    """
    validate_full_restart_options(request.policy)
    names = _select_node_names(cluster, request.by, request.value)
    if not names:
        raise UsageError(
            f"no node of cluster {cluster.name} matches {request.by} {request.value!r}",
            field="value",
            value=request.value,
            remedy=f"its nodes are of the types {format_names(sorted({node.instance_type for node in cluster.nodes}))}"
            if request.by == "role"
            else "specify nodes or zones, separated by commas",
        )
    if request.policy.downtime and len(names) < len(cluster.nodes):
        raise UsageError(
            f"a restart with downtime stops all nodes, but only {len(names)} of {len(cluster.nodes)} are selected",
            field="value",
            value=request.value,
            remedy="do not select nodes, or omit --downtime",
        )
    return Intent(
        TaskKind.REBOOTING,
        Strategy.IN_PLACE,
        selected_nodes=names,
        policy=request.policy,
        rehearse=request.rehearse,
        ignore_rules=request.ignore_rules,
    )


def require_common_image(cluster: Cluster, chosen: Iterable[str]) -> str:
    """Return the ID of the image that the nodes run. Raises RefusedError if a partial upgrade left them on several."""
    names = {*chosen}
    images = sorted({node.image_id for node in cluster.nodes if node.name in names})
    if len(images) > 1:
        raise RefusedError(
            f"the nodes of cluster {cluster.name} run {len(images)} different images",
            remedy=advise("finish the earlier upgrade first; see `shardlift status {}`", cluster.name),
        )
    return images[0]


def select_nodes_by_type(cluster: Cluster, inst_type: str, field: str) -> tuple[Node, ...]:
    """Return the nodes of a CSS instance type, or all nodes for `all`. Raises UsageError for an unknown type."""
    if inst_type == ALL:
        return cluster.nodes
    if inst_type not in {*InstanceType}:
        raise UsageError(
            f"unknown node type {inst_type!r}",
            field=field,
            value=inst_type,
            remedy=f"choose one of: {', '.join((ALL, *InstanceType))}",
        )
    return tuple(node for node in cluster.nodes if node.instance_type == inst_type)


def _select_node_names(cluster: Cluster, by: str, value: str) -> frozenset[str]:
    selectors = sorted({part.strip() for part in value.split(",") if part.strip()})
    if by == "role":
        return frozenset(
            node.name
            for selector in selectors
            for node in select_nodes_by_type(cluster, normalize_keyword(selector), "value")
        )
    nodes = (select_nodes_by_name if by == "node" else select_nodes_by_zone)(cluster, selectors, "value")
    return frozenset(node.name for node in nodes)


def _get_migration_type(request: MigrateRequest, target: Sequence[str]) -> str:
    return request.migrate_type or (AZ_MIGRATE if len(target) == 1 else MULTI_AZ_CHANGE)


def _require_one_source_and_target_zone(source: Sequence[str], target: Sequence[str]) -> None:
    """Raise UsageError unless there is exactly one source zone and one different target zone."""
    for field, zones in (("source_az", source), ("target_az", target)):
        if len(zones) != 1:
            raise UsageError(
                f"{AZ_MIGRATE} requires exactly one source zone and one target zone",
                field=field,
                value=",".join(zones),
                remedy=f"specify one zone, or use {MULTI_AZ_CHANGE}",
            )
    if source == target:
        raise UsageError(
            "source and target are the same zone", field="target_az", value=target[0], remedy="choose a different zone"
        )


def _make_empty_zone_error(request: MigrateRequest, zones: frozenset[str]) -> UsageError:
    node = "node" if request.inst_type == ALL else f"{request.inst_type} node"
    return UsageError(
        f"no {node} is in zone {request.source}",
        field="source_az",
        value=request.source,
        remedy=format_name_suggestion(request.source, sorted(zones)) + _suggest_source_zones(zones),
    )


def _suggest_source_zones(zones: frozenset[str]) -> str:
    if named := sorted(zones - {""}):
        return f"choose from {', '.join(named)}"
    if zones:
        return (
            f"the zones of these nodes are unknown: add their attribute to {AWARENESS_ATTRIBUTES}, "
            "and adopt the cluster again"
        )
    return "the cluster has no such nodes"


def _group_by_final_zone(nodes: Iterable[Node], moves: Mapping[str, str]) -> tuple[tuple[str, tuple[str, ...]], ...]:
    final: dict[str, list[str]] = defaultdict(list)
    for node in nodes:
        final[moves.get(node.name, node.zone)].append(node.name)
    return tuple((zone, tuple(names)) for zone, names in sorted(final.items()))


def _parse_zones(text: str, field: str) -> tuple[str, ...]:
    zones = tuple(dict.fromkeys(parse_comma_list(text)))
    if not zones or not all(ZONE.fullmatch(zone) for zone in zones):
        raise UsageError(
            f"{text!r} is not a list of zones",
            field=field,
            value=text,
            remedy="a zone name must be 1 to 64 letters, digits, - . or _; separate several with commas",
        )
    return zones
