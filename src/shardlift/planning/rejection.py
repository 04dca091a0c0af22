"""The conditions for reverting a canary to its old version, and the task that does so.

The old version refuses a data directory that the new one has opened. The canary therefore rejoins empty, and must hold
nothing that the cluster needs. It can rejoin only while the cluster has other nodes that are equally old.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from datetime import datetime

from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import advise
from shardlift.model import (
    Cluster,
    EngineKind,
    Health,
    Image,
    NodePlan,
    Observation,
    ObservedNode,
    Plan,
    ShardCopy,
    Strategy,
    Task,
    TaskKind,
    TaskStatus,
    Version,
)
from shardlift.model.discovery import BOOTSTRAP, SEED_SETTINGS
from shardlift.model.held_canary import HeldCanary
from shardlift.planning.roles import is_data_node, is_master_eligible
from shardlift.planning.safety import format_shard_names

FINISH_UPGRADE_REMEDY = "approve the canary and finish the upgrade, or restore a snapshot into a new cluster"


@dataclass(frozen=True, slots=True)
class RejectionObstacle:
    """A condition that currently prevents reverting the canary.

    `reason` is a sentence fragment, to be embedded in a longer message.
    """

    reason: str
    remedy: str


@dataclass(frozen=True, slots=True)
class RejectionContext:
    """The cluster state that determines whether a canary can be rejected.

    The canary may be missing from `members` if it crashed. `closed` lists the closed indices.
    """

    members: Collection[ObservedNode]
    shards: Collection[ShardCopy]
    health: Health
    closed: Collection[str] = ()


def find_rejection_obstacle(
    cluster: Cluster, canary: str, old: Image, new_version: str, context: RejectionContext
) -> RejectionObstacle | None:
    """Return the first reason why the canary cannot be reverted to the image `old`, or None."""
    others = [member for member in context.members if member.name != canary]
    return (
        find_version_obstacle(others, old.engine, old.version, new_version)
        or _find_missing_node_obstacle(cluster, canary, others)
        or _find_data_loss_obstacle(canary, context)
        or _find_closed_index_obstacle(cluster, canary, context)
    )


def find_version_obstacle(
    others: Collection[ObservedNode], engine: EngineKind, version: Version, new_version: str
) -> RejectionObstacle | None:
    """Return a `RejectionObstacle` if other nodes are too new for the canary to revert to this release."""
    release = engine is EngineKind.OPENSEARCH, version
    if upgraded := [node.name for node in others if node.release > release and str(node.version) == new_version]:
        return RejectionObstacle(
            f"{new_version} is also running on {format_names(upgraded)}, which cannot be reverted",
            FINISH_UPGRADE_REMEDY,
        )
    # A new index gets the version of the oldest data node, and no older node can join then.
    if all(node.release > release for node in others if node.is_data_node):
        return RejectionObstacle(
            f"no other data node is as old as {engine}:{version}, so the cluster may not let the canary rejoin",
            FINISH_UPGRADE_REMEDY,
        )
    return None


def list_closed_indices_without_routing(closed: Iterable[str], shards: Iterable[ShardCopy]) -> list[str]:
    """Return the indices that were closed before Elasticsearch 7.2. No API shows which nodes store their shards."""
    return sorted({*closed} - {copy.index for copy in shards})


def _find_missing_node_obstacle(
    cluster: Cluster, canary: str, others: Collection[ObservedNode]
) -> RejectionObstacle | None:
    present = {canary, *(member.name for member in others)}
    missing = [node for node in cluster.nodes if node.name not in present]
    if not missing:
        return None
    masters = [node.name for node in missing if is_master_eligible(node, None)]
    names = masters or [node.name for node in missing]
    kind = "master-eligible node" if masters else "node"
    subject = f"the {kind} {quote_name(names[0])} is" if len(names) == 1 else f"the {kind}s {format_names(names)} are"
    return RejectionObstacle(
        f"{subject} not in the cluster", "start the missing nodes, and wait until GET _cat/nodes lists them"
    )


def _find_data_loss_obstacle(canary: str, context: RejectionContext) -> RejectionObstacle | None:
    if shard_names := format_shard_names({copy.group for copy in context.shards if copy.node == canary}):
        return RejectionObstacle(
            f"the canary holds {pluralize(len(shard_names), 'shard copy', 'shard copies')} "
            f"({format_names(shard_names)})",
            f"if GET _cluster/allocation/explain shows that no old node can hold them, {FINISH_UPGRADE_REMEDY}",
        )
    if context.health is Health.RED:
        return RejectionObstacle(
            "the cluster is red, and a missing primary may be on the canary's disk",
            "find out why a primary is missing with GET _cluster/allocation/explain, and recover it",
        )
    return None


def _find_closed_index_obstacle(cluster: Cluster, canary: str, context: RejectionContext) -> RejectionObstacle | None:
    member = next((node for node in context.members if node.name == canary), None)
    unrouted = list_closed_indices_without_routing(context.closed, context.shards)
    if not unrouted or not is_data_node(cluster.get_node(canary), member):
        return None
    suffix = (
        f" or of {pluralize(len(unrouted) - 1, 'other closed index', 'other closed indices')}" if unrouted[1:] else ""
    )
    return RejectionObstacle(
        f"its disk may have the only copy of the closed index {quote_name(unrouted[0])}{suffix}",
        advise(
            "open the index with {}, then try again; or {}",
            request("POST {}/_open", unrouted[0]),
            FINISH_UPGRADE_REMEDY,
        ),
    )


def is_bootstrap_impossible(observation: Observation, canary: str) -> bool:
    """Return whether it is certain that the canary cannot bootstrap a separate cluster.

    This uses the running canary's roles and settings to predict a start with an empty data path. A node without any
    discovery setting also bootstraps a cluster if it finds no master within three seconds.
    """
    if (member := observation.find_node(canary)) is not None and not member.is_master_eligible:
        return True
    hosts = () if observation.readiness is None else observation.readiness.hosts
    settings = next((host.settings for host in hosts if host.node == canary), {})
    return BOOTSTRAP.isdisjoint(settings) and not SEED_SETTINGS.isdisjoint(settings)


def build_rejection_task(upgrade: Task, old_image_id: str, new: Image, now: datetime, *, follows_abort: bool) -> Task:
    """Build the task that reverts the canary.

    Work on the node has already started, so gates and maintenance windows do not apply.
    """
    canary = upgrade.plan.canary
    assert canary is not None, "only a canary is rejected"
    node = NodePlan(canary.node_id, canary.name, from_version=str(new.version), fresh_data=True)
    plan = Plan(
        upgrade.cluster_id,
        Strategy.DRAIN,
        old_image_id,
        ((node,),),
        zone_attribute=upgrade.plan.zone_attribute,
        balancing_max_s=upgrade.plan.balancing_max_s,
        undoes=upgrade.id,
        follows_abort=follows_abort,
        warnings=upgrade.plan.warnings,
        repositories=upgrade.plan.repositories,
    )
    return Task(
        id=upgrade.rejection_id,
        cluster_id=upgrade.cluster_id,
        project_id=upgrade.project_id,
        kind=TaskKind.REJECTING,
        status=TaskStatus.RUNNING,
        image_id=old_image_id,
        strategy=plan.strategy,
        plan=plan,
        agency=upgrade.agency,
        created_at=now,
        ended_at=None,
        execute_times=1,
        revision=1,
        bytes_moved=0,
        policy=replace(upgrade.policy, canary=False, gates=None, windows=()),
    )


def describe_rejection(rejection: Task) -> str:
    """Return the message with which the rejected upgrade ends."""
    canary = quote_name(rejection.total[0])
    if rejection.plan.follows_abort:
        return (
            f"aborted on request, which rejects the canary {canary}; task {rejection.id} reverts it to its old version"
        )
    return f"an operator rejected the canary {canary}; task {rejection.id} reverts it to its old version"


def advise_held_canary(cluster: Cluster, held: HeldCanary) -> str:
    """Return the commands that decide on a held canary."""
    approve = advise("`shardlift task approve {}` lets it receive shards, which cannot be undone", cluster.name)
    if not held.is_rejectable:
        return approve
    return advise("once the other nodes are up, `shardlift task reject {}` reverts it; or {}", cluster.name, approve)
