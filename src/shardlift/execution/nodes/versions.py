"""Guards against starting an unplanned engine version, because packages and symlinks can change at any time."""

from __future__ import annotations

from collections.abc import Collection

from shardlift.errors import DriverError
from shardlift.execution.context import StepContext, StepFailedError
from shardlift.hosts.protocol import Keeper, ProcessSeen
from shardlift.model import Node, Version
from shardlift.model.installed_version import advise_reinstall_or_upgrade
from shardlift.text.printed import named
from shardlift.text.remedy import advise


class WrongRollbackVersionError(DriverError):
    """The rollback data contains a different version than expected."""


async def require_same_version(ctx: StepContext) -> None:
    """Raise StepFailedError if the task installs nothing on the node, but its host has a different version.

    Call this before the stop, even for a node that moves, because a failed move restarts it on its old host.
    """
    image, host = ctx.image, ctx.plan.host
    if ctx.policy.operated or not (ctx.restarts or ctx.node.image_id == image.id):
        return
    if host is not None and host.model:  # its old host is lost
        return
    installed = await ctx.driver.installed_version(ctx.node)
    if installed is not None and installed != image.version:
        remedy = advise_reinstall_or_upgrade(
            ctx.cluster.name, image.engine, image.version, installed, downtime=ctx.policy.downtime
        )
        raise StepFailedError(
            f"{named(ctx.node.name)} would start with {installed} instead of {image.version}, because its installation "
            "was changed outside Shardlift",
            remedy=advise("run `shardlift task abort {}`, and then {}", ctx.task_id, remedy),
        )


async def start_planned_version(ctx: StepContext, node: Node, versions: Collection[Version] = ()) -> ProcessSeen:
    """Start the node unless it is running. Raises DriverError if its installed version is not in `versions`.

    The default is the task's version. A newer engine upgrades the data at its first start, which cannot be undone.
    """
    versions = versions or (ctx.image.version,)
    installed = await ctx.driver.installed_version(node)
    if installed is not None and installed not in versions and await ctx.driver.process(node) is None:
        planned = " or ".join(map(str, sorted(versions)))
        raise DriverError(
            f"Shardlift did not start {named(node.name)}, because it would run {installed} instead of {planned}",
            remedy=f"install {ctx.image.engine} {planned} on its host without starting it, then try again",
        )
    ctx.check_lease()
    return await ctx.driver.start(node)


async def verify_rollback_data(keeper: Keeper, node: Node, key: str, promised: Version) -> bool:
    """Raise DriverError unless the rollback data is intact and has the expected version.

    Earlier releases saved the installed version instead of the running one. Returns False if the host cannot determine
    the version.
    """
    saved = await keeper.verify_kept(node, key=key)
    if saved is not None and saved != promised:
        raise WrongRollbackVersionError(
            f"the rollback data of {named(node.name)} contains {saved} instead of {promised}, because {saved} was "
            "already installed before the upgrade",
            remedy=advise("keep the new version, or restore a snapshot into a new cluster: `shardlift docs recovery`"),
        )
    return saved is not None
