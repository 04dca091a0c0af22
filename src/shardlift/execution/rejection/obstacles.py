"""Checks of the cluster and the host for anything that prevents reverting a canary."""

from collections.abc import Callable

from shardlift.engine.protocol import Engine
from shardlift.errors import DriverError, NotFoundError, RefusedError, UnresponsiveMemberError
from shardlift.hosts.protocol import Driver, Hosts, require_capability
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Image, NodePlan, Task
from shardlift.model.restore import NameKind
from shardlift.planning.rejection import (
    FINISH_UPGRADE_REMEDY,
    RejectionContext,
    RejectionObstacle,
    find_rejection_obstacle,
)


async def fetch_rejection_obstacle(
    engine: Engine, cluster: Cluster, canary: str, old: Image, new_version: str
) -> RejectionObstacle | None:
    """Return the obstacle that prevents rejecting the canary, or None if there is none.

    Raises EngineError if the cluster cannot be queried.
    """
    closed = [name for name, kind in (await engine.restores.list_names()).items() if kind is NameKind.CLOSED]
    members = await engine.fetch_members()
    if unknown := [name for name in members.unresponsive_names if name != canary]:
        return RejectionObstacle(
            UnresponsiveMemberError(unknown).message, "wait for a response, and check the node's log"
        )
    if not members.unresponsive and (dangling := await engine.fetch_dangling_indices(members.responding)):
        return RejectionObstacle(
            f"its disk may have the only copy of a dangling index: {format_names([*map(quote_name, dangling)])}",
            advise("import or delete each index in GET _dangling (`shardlift docs rules#dangling_indices`)"),
        )
    state = RejectionContext(
        members.responding, await engine.fetch_shards(), (await engine.fetch_health()).status, closed
    )
    return find_rejection_obstacle(cluster, canary, old, new_version, state)


async def prepare_rejection(
    engine: Engine, hosts: Hosts, cluster: Cluster, upgrade: Task, get_image: Callable[[str], Image]
) -> Image:
    """Check that the canary can be reverted now, let its host get the old release, and return that.

    Raises RefusedError or EngineError. Neither the node nor the cluster is changed.
    """
    canary = upgrade.plan.canary
    assert canary is not None, "only a canary is rejected"
    old = _get_old_image(cluster, upgrade, canary, get_image)
    new_version = str(get_image(upgrade.image_id).version)
    if obstacle := await fetch_rejection_obstacle(engine, cluster, canary.name, old, new_version):
        raise make_rejection_error(canary, obstacle.reason, obstacle.remedy)
    if not upgrade.policy.is_operator_managed:
        try:
            driver = require_capability(hosts, Driver, "work")
            await driver.prepare_rejection(cluster.get_node(canary.name), old, upgrade_id=upgrade.id)
        except DriverError as error:
            reason = f"its host cannot restore {old.reference}: {error.message}"
            raise make_rejection_error(canary, reason, error.remedy) from None
    return old


def get_old_image_id(cluster: Cluster, canary: str) -> str:
    """Return the image that the canary ran before the upgrade. Its own record has that until its task ends."""
    held = cluster.held_canary
    return (held and held.old_image_id) or cluster.get_node(canary).image_id


def _get_old_image(cluster: Cluster, upgrade: Task, canary: NodePlan, get_image: Callable[[str], Image]) -> Image:
    if done := [node.name for node in cluster.nodes if node.image_id == upgrade.image_id and node.name != canary.name]:
        reason = f"the new version is also running on {format_names(done)}, which cannot be reverted"
        raise make_rejection_error(canary, reason, FINISH_UPGRADE_REMEDY)
    try:
        old = get_image(get_old_image_id(cluster, canary.name))
    except NotFoundError as error:
        raise make_rejection_error(canary, f"its old image is unknown: {error.message}", error.remedy) from None
    if str(old.version) != canary.from_version:
        reason = f"it was already running {canary.from_version} before this upgrade"
        raise make_rejection_error(canary, reason, FINISH_UPGRADE_REMEDY)
    return old


def make_rejection_error(canary: NodePlan, reason: str, remedy: str | None) -> RefusedError:
    return RefusedError(f"the canary {quote_name(canary.name)} cannot be rejected: {reason}", remedy=remedy)
