"""Guards against starting an unplanned engine version, because packages and symlinks can change at any time."""

from collections.abc import Collection

from shardlift.errors import DriverError
from shardlift.execution.context import StepContext, StepFailedError
from shardlift.hosts.protocol import EngineProcess, RollbackDriver
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Node, Version
from shardlift.model.installed_version import advise_reinstall_or_upgrade
from shardlift.planning.discovery import needs_first_election
from shardlift.planning.roles import is_master_eligible


class WrongRollbackVersionError(DriverError):
    """The rollback data contains a different version than expected."""


async def require_same_version(ctx: StepContext) -> None:
    """Raise StepFailedError if restarting the node would change its version unexpectedly.

    This happens if the task installs nothing on the node, but a different version is already installed on its host.
    Call this before stopping the node, even if it is moving to another host, because a failed move restarts it on the
    old host.
    """
    image = ctx.image
    host = ctx.plan.host
    if ctx.policy.is_operator_managed or not (ctx.is_restart or ctx.node.image_id == image.id):
        return
    if host is not None and host.model:  # its old host is lost
        return
    installed = await ctx.driver.fetch_installed_version(ctx.node)
    if installed is not None and installed != image.version:
        remedy = advise_reinstall_or_upgrade(
            ctx.cluster.name, image.engine, image.version, installed, downtime=ctx.policy.downtime
        )
        raise StepFailedError(
            f"{quote_name(ctx.node.name)} would start with {installed} instead of {image.version}, "
            "because its installation "
            "was changed outside Shardlift",
            remedy=advise("run `shardlift task abort {}`, and then {}", ctx.task_id, remedy),
        )


async def start_planned_version(ctx: StepContext, node: Node, versions: Collection[Version] = ()) -> EngineProcess:
    """Start the node unless it is already running.

    Raises DriverError if the installed version is not in `versions`, which defaults to the task's target version. This
    check is needed because a newer engine irreversibly upgrades the node's data when it first starts.
    """
    versions = versions or (ctx.image.version,)
    installed = await ctx.driver.fetch_installed_version(node)
    if installed is not None and installed not in versions and await ctx.driver.find_process(node) is None:
        planned = " or ".join(map(str, sorted(versions)))
        raise DriverError(
            f"Shardlift did not start {quote_name(node.name)}, because it would run {installed} instead of {planned}",
            remedy=f"install {ctx.image.engine} {planned} on its host without starting it, then try again",
        )
    ctx.check_lease()
    if ctx.policy.downtime and ctx.image.version in versions and needs_first_election(ctx.cluster, ctx.image):
        masters = tuple(other.name for other in ctx.cluster.nodes if is_master_eligible(other, None))
        return await ctx.driver.start(node, bootstrap=masters)
    return await ctx.driver.start(node)


async def verify_rollback_data(driver: RollbackDriver, node: Node, task_id: str, expected: Version) -> bool:
    """Raise DriverError unless the rollback data is intact and has the expected version.

    The version can differ because earlier Shardlift releases saved the installed engine version instead of the running
    one. Returns False if the host cannot determine the saved version.
    """
    saved = await driver.verify_rollback_data(node, task_id=task_id)
    if saved is not None and saved != expected:
        raise WrongRollbackVersionError(
            f"the rollback data of {quote_name(node.name)} contains {saved} instead of {expected}, because {saved} was "
            "already installed before the upgrade",
            remedy=advise("keep the new version, or restore a snapshot into a new cluster: `shardlift docs recovery`"),
        )
    return saved is not None
