"""Translation of zone migration, replacement and restart requests into the nodes that they affect.

Only stored cluster data is used here. The rules examine the live cluster afterwards.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from shardlift.errors import NotFoundError, RefusedError, UsageError
from shardlift.model import (
    AWARE_OF,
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
from shardlift.model.finding import NAMES_KNOWN
from shardlift.model.requests import Intent, MigrateRequest, Move, ReplaceRequest, RestartRequest
from shardlift.model.values import listed, spelled
from shardlift.model.values.names import did_you_mean
from shardlift.planning.downtime_request import require_fitting
from shardlift.planning.plan.zone_changes import spread
from shardlift.service.tasks.chosen_nodes import named_nodes, nodes_in, one_node
from shardlift.text.readable import some
from shardlift.text.remedy import advise

ALL = "all"
ACTIONS = {MigrateRequest: "az_migrate", ReplaceRequest: "replace", RestartRequest: "restart"}  # Audit log actions.
ZONE = re.compile(r"[A-Za-z0-9_.-]{1,64}")
ZONE_KNOWN = "zone_known"


def intent_of(cluster: Cluster, request: Move, spare_hosts: Mapping[str, str] | None) -> Intent:
    """Determine which nodes a request affects, and how. A zone migration must have passed `check_migration`.

    `spare_hosts`: the zone of each host that nodes can move to, or None if nodes stay on their hosts.
    """
    if request.policy.downtime and not isinstance(request, RestartRequest):
        reason = "only upgrades and restarts support --downtime"
        raise UsageError(reason, field="downtime", value="true", remedy="omit it")
    if isinstance(request, MigrateRequest):
        intent = _migration(cluster, request)
        if spare_hosts is not None:
            intent = replace(intent, hosts=_dealt(cluster, intent.to_zones, spare_hosts))
        return intent
    if isinstance(request, ReplaceRequest):
        return _replacement(cluster, request, spare_hosts or {})
    return _restart(cluster, request)


def check_migration(
    cluster: Cluster, request: MigrateRequest, known_zones: frozenset[str], *, closed: bool
) -> tuple[Finding, ...]:
    """Validate the parts of a migration request that do not depend on current node placement.

    This works even while a task is moving nodes. Returns a warning for each target zone that is not in `known_zones`.
    Such a zone raises NotFoundError instead if `closed` is set, or if it differs from a known zone only in case. Raises
    UsageError for an invalid `inst_type`, `source_az` or `target_az`.
    """
    of_type(cluster, request.inst_type, "inst_type")
    source, target = _zones(request.source, "source_az"), _zones(request.target, "target_az")
    if _migrate_type(request, target) == AZ_MIGRATE:
        _check_single(source, target)
    if not known_zones & {*source}:
        raise _none_there(request, known_zones)
    unknown = [zone for zone in target if zone not in known_zones]
    by_letters = {zone.lower(): zone for zone in sorted(known_zones)}
    if mistyped := next((zone for zone in unknown if zone.lower() in by_letters), None):
        meant = by_letters[mistyped.lower()]
        raise NotFoundError(
            f"there is no zone {mistyped}, but there is a zone {meant}",
            field="target_az",
            value=mistyped,
            remedy=f"use {meant}; if you mean a new zone, add {mistyped} to SHARDLIFT_ZONES",
        )
    if unknown and closed:
        hint = did_you_mean(unknown[0], sorted(known_zones))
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
            f"the known zones are {some(sorted(known_zones - {''}))}",
            "check the spelling; if you list your zones in SHARDLIFT_ZONES, Shardlift rejects all others",
        )
        for zone in unknown
    )


def _migration(cluster: Cluster, request: MigrateRequest) -> Intent:
    """Assign nodes to target zones, either from one zone to another or evenly across several.

    The request must have passed `check_migration`. Raises UsageError if no node has to move.
    """
    nodes = of_type(cluster, request.inst_type, "inst_type")
    source, target = _zones(request.source, "source_az"), _zones(request.target, "target_az")
    here = frozenset(node.zone for node in nodes)
    if not here & {*source}:
        raise _none_there(request, here)
    migrate_type = _migrate_type(request, target)
    if migrate_type == AZ_MIGRATE:
        moves: Mapping[str, str] = {node.name: target[0] for node in nodes if node.zone == source[0]}
    else:
        moves = spread(nodes, target)
    if not moves:
        raise UsageError(
            f"the {request.inst_type} nodes are already in {request.target}",
            field="target_az",
            value=request.target,
            remedy="choose different zones",
        )
    return Intent(
        kind=TaskKind.AZ_MIGRATION,
        strategy=Strategy.DRAIN,
        chosen=frozenset(moves),
        to_zones=moves,
        zones=ZoneChange(request.inst_type, migrate_type, request.source, request.target, _final(nodes, moves)),
        agency=request.agency,
        backup_check=request.backup_check,
        policy=request.policy,
    )


def _dealt(cluster: Cluster, to_zones: Mapping[str, str], spare_hosts: Mapping[str, str]) -> Mapping[str, str]:
    """Assign each node a spare host in its new zone. Raises UsageError if there are not enough."""
    free = sorted(spare_hosts)
    hosts: dict[str, str] = {}
    for name, zone in to_zones.items():
        host = next((one for one in free if spare_hosts[one] == zone), None)
        if host is None:
            needed, there = sum(one == zone for one in to_zones.values()), [*spare_hosts.values()].count(zone)
            raise UsageError(
                f"{needed} nodes of {cluster.name} would move to {zone}, which has {there} spare hosts",
                field="cluster",
                value=zone,
                remedy=advise("register more: `shardlift host add {} HOST --zone {}`", cluster.name, zone),
            )
        free.remove(host)
        hosts[name] = host
    return hosts


def _replacement(cluster: Cluster, request: ReplaceRequest, spare_hosts: Mapping[str, str]) -> Intent:
    """Build the intent to replace one node, keeping its ID, name and zone. Raises NotFoundError for an unknown node."""
    node = one_node(cluster, request.node, "node")
    if node.zone and (zone := spare_hosts.get(request.host, node.zone)) != node.zone:
        reason = f"{request.host} is in zone {zone}, but {node.name} is in {node.zone}"  # The engine cannot tell.
        raise UsageError(reason, field="host", value=request.host, remedy="choose a host in the node's zone")
    return Intent(
        kind=TaskKind.REPLACING,
        strategy=Strategy.DRAIN if request.migrate_data else Strategy.IN_PLACE,
        chosen=frozenset({node.name}),
        unsaved=not request.migrate_data,
        hosts={node.name: request.host} if request.host else {},
        agency=request.agency,
        policy=request.policy,
    )


def _restart(cluster: Cluster, request: RestartRequest) -> Intent:
    """Build the intent to restart nodes in place. Only unreplicated shards are moved off them. Raises UsageError."""
    require_fitting(request.policy)
    names, mistakes = _matching(cluster, request.by, request.value)
    if not names:
        raise UsageError(
            f"no node of cluster {cluster.name} matches {request.by} {request.value!r}",
            field="value",
            value=request.value,
            remedy=f"its nodes are of the types {some(sorted({node.instance_type for node in cluster.nodes}))}"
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
    skipped = tuple(
        Finding(
            NAMES_KNOWN, Severity.WARN, str(one.value), f"{one.message}, so the restart skips it", "", one.remedy or ""
        )
        for one in mistakes
    )
    return Intent(TaskKind.REBOOTING, Strategy.IN_PLACE, chosen=names, skipped=skipped, policy=request.policy)


def one_image(cluster: Cluster, chosen: Iterable[str]) -> str:
    """Return the ID of the image that the nodes run. Raises RefusedError if a partial upgrade left them on several."""
    names = {*chosen}
    images = sorted({node.image_id for node in cluster.nodes if node.name in names})
    if len(images) > 1:
        raise RefusedError(
            f"the nodes of cluster {cluster.name} run {len(images)} different images",
            remedy=advise("finish the earlier upgrade first; see `shardlift status {}`", cluster.name),
        )
    return images[0]


def of_type(cluster: Cluster, inst_type: str, field: str) -> tuple[Node, ...]:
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


def _matching(cluster: Cluster, by: str, value: str) -> tuple[frozenset[str], list[UsageError]]:
    words = sorted({part.strip() for part in value.split(",") if part.strip()})
    if by == "role":
        return frozenset(node.name for word in words for node in of_type(cluster, spelled(word), "value")), []
    nodes, mistakes = (named_nodes if by == "node" else nodes_in)(cluster, words, "value")
    return frozenset(node.name for node in nodes), mistakes


def _migrate_type(request: MigrateRequest, target: Sequence[str]) -> str:
    return request.migrate_type or (AZ_MIGRATE if len(target) == 1 else MULTI_AZ_CHANGE)


def _check_single(source: Sequence[str], target: Sequence[str]) -> None:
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


def _none_there(request: MigrateRequest, zones: frozenset[str]) -> UsageError:
    node = "node" if request.inst_type == ALL else f"{request.inst_type} node"
    return UsageError(
        f"no {node} is in zone {request.source}",
        field="source_az",
        value=request.source,
        remedy=did_you_mean(request.source, sorted(zones)) + _source_remedy(zones),
    )


def _source_remedy(zones: frozenset[str]) -> str:
    if named := sorted(zones - {""}):
        return f"choose from {', '.join(named)}"
    if zones:
        return f"the zones of these nodes are unknown: add their attribute to {AWARE_OF}, and adopt the cluster again"
    return "the cluster has no such nodes"


def _final(nodes: Iterable[Node], moves: Mapping[str, str]) -> tuple[tuple[str, tuple[str, ...]], ...]:
    final: dict[str, list[str]] = defaultdict(list)
    for node in nodes:
        final[moves.get(node.name, node.zone)].append(node.name)
    return tuple((zone, tuple(names)) for zone, names in sorted(final.items()))


def _zones(text: str, field: str) -> tuple[str, ...]:
    zones = tuple(dict.fromkeys(listed(text)))
    if not zones or not all(ZONE.fullmatch(zone) for zone in zones):
        raise UsageError(
            f"{text!r} is not a list of zones",
            field=field,
            value=text,
            remedy="a zone name must be 1 to 64 letters, digits, - . or _; separate several with commas",
        )
    return zones
