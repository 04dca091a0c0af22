"""Factories for the cluster observations that rule and planner tests use. The defaults describe a healthy cluster."""

from collections.abc import Iterable
from dataclasses import replace
from datetime import UTC, datetime

from shardlift.model import (
    ClusterSettings,
    CopyState,
    Deprecation,
    EngineKind,
    Finding,
    Health,
    HostReport,
    InstalledPackage,
    Observation,
    ObservedHealth,
    ObservedIndex,
    ObservedNode,
    Readiness,
    Severity,
    ShardCopy,
    Strategy,
    TaskKind,
    Version,
    VotingConfig,
)
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.worlds import NEW, OLD, make_cluster

CLUSTER = make_cluster("p" * 32, 3, ("zone-a",))
NAMES = tuple(node.name for node in CLUSTER.nodes)
AWARENESS = "cluster.routing.allocation.awareness."
HOST = HostReport(
    installed=InstalledPackage("deb", "opensearch", "2.19.4", "installed"),
    masked=False,
    enabled=True,
    home="/usr/share/opensearch",
    config="/etc/opensearch",
    start_timeout_s=900,
    drop_ins=(),
    certificates=(("certs/node.pem", 4e9),),
    java="/usr/share/opensearch/jdk/bin/java",
    java_version="21.0.5",
    free=(("/", 10**11),),
    interferes=(),
    plugins=(),
    extra_plugins=(),
    keystore="plain",
    edited=("opensearch.yml",),
    held=True,
    pinned="",
    source_problem="",
    offered=("2.19.4", str(NEW.version)),
)


def make_observed_node(name: str, version: str = "2.19.4", **more: object) -> ObservedNode:
    node = ObservedNode(
        name=name,
        id=f"id-{name}",
        ephemeral_id=f"e-{name}",
        address=f"10.{name[-3]}",
        engine=EngineKind.OPENSEARCH,
        version=Version.parse(version),
        roles=frozenset({"data", "cluster_manager"}),
        attributes={"zone": "zone-a"},
        plugins=(),
        disk_total_bytes=1000,
        disk_available_bytes=900,
        cpu_percent=5,
        load_1m=0.1,
        processors=2,
        search_queue=0,
        write_queue=0,
    )
    return replace(node, **more)  # type: ignore[arg-type]


def make_shard_copy(node: str | None, *, primary: bool, index: str = "books", **more: object) -> ShardCopy:
    state = CopyState.UNASSIGNED if node is None else CopyState.STARTED
    default = ShardCopy(index=index, shard=0, primary=primary, state=state, node=node, size_bytes=10)
    return replace(default, **more)  # type: ignore[arg-type]


def make_observed_index(name: str = "books", **more: object) -> ObservedIndex:
    default = ObservedIndex(
        name=name,
        created_on=Version(2, 19, 4),
        created_by=EngineKind.OPENSEARCH,
        primaries=1,
        replicas=1,
        closed=False,
        settings={},
    )
    return replace(default, **more)  # type: ignore[arg-type]


def make_observation(**more: object) -> Observation:
    healthy = Observation(
        at=datetime.now(UTC),
        health=ObservedHealth(Health.GREEN, 3, 2, 0, 0, 0, 0, timed_out=False),
        nodes=tuple(make_observed_node(name) for name in NAMES),
        elected_master=NAMES[0],
        shards=(make_shard_copy(NAMES[0], primary=True), make_shard_copy(NAMES[1], primary=False)),
        indices=(make_observed_index(),),
        settings=ClusterSettings(),
        voting=None,
        running_snapshots=0,
        snapshotted_indices=frozenset(),
    )
    observation = replace(healthy, **more)  # type: ignore[arg-type]
    if "voting" in more:
        return observation
    votes = frozenset(node.id for node in observation.nodes if node.is_master_eligible)
    return replace(observation, voting=VotingConfig(votes, frozenset()))


def make_rule_input(strategy: Strategy = Strategy.DRAIN, **more: object) -> RuleInput:
    """Return the rule input for a healthy cluster. Keyword arguments override its fields or the observation's."""
    input_fields = {key: more.pop(key) for key in list(more) if key in RuleInput.__dataclass_fields__}
    base = RuleInput(observation=make_observation(**more), cluster=CLUSTER, image=NEW, strategy=strategy)
    return replace(base, **input_fields)  # type: ignore[arg-type]


def make_full_restart_input(size: int = 2, **more: object) -> RuleInput:
    """Return the rule input for a full-cluster restart upgrade of `size` nodes that can save rollback data."""
    base: dict[str, object] = {
        "cluster": replace(CLUSTER, nodes=CLUSTER.nodes[:size]),
        "nodes": tuple(map(make_observed_node, NAMES[:size])),
        "shards": (
            make_shard_copy(NAMES[0], primary=True),
            make_shard_copy(NAMES[1] if size > 1 else None, primary=False),
        ),
        "downtime": True,
        "rollback_data_problems": {},
    }
    return make_rule_input(Strategy.IN_PLACE, **(base | more))


def make_elasticsearch_9_input(*deprecations: Deprecation, **more: object) -> RuleInput:
    """Return the rule input for an upgrade from Elasticsearch 8.19.0 to 9.2.4, with the given deprecations."""
    es = EngineKind.ELASTICSEARCH
    base: dict[str, object] = {
        "nodes": tuple(
            make_observed_node(name, "8.19.0", engine=es, roles=frozenset({"data", "master"})) for name in NAMES
        ),
        "indices": (make_observed_index(created_by=es, created_on=Version(8, 19, 0)),),
        "image": replace(NEW, engine=es, version=Version(9, 2, 4)),
        "readiness": Readiness(deprecations=deprecations),
    }
    return make_rule_input(**(base | more))


def make_input_with_roles(*roles: str, **more: object) -> RuleInput:
    """Return the rule input for three nodes with the given roles, such as `data_hot+master`."""
    nodes = tuple(
        make_observed_node(name, roles=frozenset(node_roles.split("+")))
        for name, node_roles in zip(NAMES, roles, strict=True)
    )
    return make_rule_input(nodes=nodes, **more)


def make_zone_migration_input(
    to_zones: dict[int, str], forced: str | None, replicas: int = 2, first: str = "zone-a"
) -> RuleInput:
    """Return the rule input for a zone migration.

    The first node is in the zone `first`. The other two, and a node unknown to Shardlift, are in zone-b.

    `to_zones`: the target zones, by node position.
    `forced`: the forced awareness zones.
    """
    zones = zip((*NAMES, "stranger-9-1"), (first, "zone-b", "zone-b", "zone-b"), strict=True)
    nodes = tuple(make_observed_node(name, attributes={"zone": zone}) for name, zone in zones)
    settings = ClusterSettings({AWARENESS + "attributes": "zone", AWARENESS + "force.zone.values": forced})
    return make_rule_input(
        nodes=nodes,
        settings=settings,
        indices=(make_observed_index(replicas=replicas),),
        shards=tuple(make_shard_copy(name, primary=name == NAMES[0]) for name in NAMES),
        kind=TaskKind.AZ_MIGRATION,
        image=OLD,
        selected_nodes=frozenset(NAMES[at] for at in to_zones),
        to_zones={NAMES[at]: zone for at, zone in to_zones.items()},
    )


def get_rule_ids(findings: Iterable[Finding], severity: Severity | None = None) -> set[str]:
    """Return the rule IDs of the findings, optionally filtered by severity."""
    return {finding.rule for finding in findings if severity in {None, finding.severity}}


__all__ = [
    "AWARENESS",
    "CLUSTER",
    "NAMES",
    "NEW",
    "OLD",
    "get_rule_ids",
    "make_elasticsearch_9_input",
    "make_input_with_roles",
    "make_observation",
    "make_observed_index",
    "make_observed_node",
    "make_rule_input",
    "make_shard_copy",
    "make_zone_migration_input",
]
