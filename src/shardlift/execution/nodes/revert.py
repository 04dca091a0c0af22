"""Automatic revert of a node that fails after its engine was replaced.

Once a newer engine has opened the node's data, older versions refuse to use it. A driver that can tell refuses the
revert then. If the old version fails to start, the new version is reinstalled and the node needs manual repair.
"""

from contextlib import suppress
from dataclasses import dataclass, replace

import structlog

from shardlift.errors import DriverError, UnresponsiveMemberError
from shardlift.execution.context import StepContext
from shardlift.execution.nodes.node_watch import NodeWatch
from shardlift.execution.nodes.versions import start_planned_version
from shardlift.hosts.guards import StopGuard
from shardlift.hosts.protocol import CannotRevertError, HostUnreachableError, RevertDriver
from shardlift.model import EngineKind, NewHost, SubStep, Version
from shardlift.model.values.addresses import bracket_ipv6

_FIRST_STRICT_MAJOR = 8  # from this version, Elasticsearch refuses any older node in a cluster of newer ones
_log = structlog.get_logger(__name__)


class _NodeJoinedError(Exception):
    """The node has joined the cluster just before it would have been stopped for its revert."""


@dataclass(frozen=True, slots=True)
class NodeRevertResult:
    """The result of an attempt to revert a node.

    `has_rejoined`: the node has rejoined the cluster with its old version.
    `note`: an explanation for the operator.
    """

    has_rejoined: bool
    note: str


async def revert_failed_node(ctx: StepContext, failed: SubStep) -> NodeRevertResult | None:
    """Try to restart a failed node with its old version. Returns None if that is unnecessary or unsupported.

    May run twice: each part first checks whether its work is done. Never stops a node that is in the cluster.
    """
    if not SubStep.NODE_REPLACEMENT <= failed <= SubStep.CLUSTER_REJOIN or ctx.policy.is_operator_managed:
        return None

    async def require_not_joined() -> None:
        if await _is_member(ctx):
            raise _NodeJoinedError

    # A node that was only slow may join during the download of the old release, and then receive shard copies.
    while True:  # the next iteration finds the node in the cluster, and reports its version
        with suppress(_NodeJoinedError), StopGuard(require_not_joined, ctx.clock).activate():
            return await _revert_node(ctx, failed)


async def _is_member(ctx: StepContext) -> bool:
    """Return whether the node is in the cluster. On a new host, it may have joined under a different name."""
    members = await ctx.engine.fetch_members()
    if ctx.node.name in members or (host := ctx.plan.host) is None:
        return ctx.node.name in members
    address = f"{bracket_ipv6(host.address)}:"
    return any(member.address.startswith(address) for member in members.by_name.values())


async def _revert_node(ctx: StepContext, failed: SubStep) -> NodeRevertResult | None:
    if ctx.plan.host is not None:
        return await _restart_node_on_old_host(ctx, ctx.plan.host)
    if not ctx.needs_replacement:
        return await _restart_node(ctx) if failed is SubStep.NODE_REPLACEMENT else None
    return await _revert_upgrade(ctx, ctx.hosts) if isinstance(ctx.hosts, RevertDriver) else None


async def _revert_upgrade(ctx: StepContext, driver: RevertDriver) -> NodeRevertResult | None:
    """Revert the node to the release that it ran before the upgrade, if that is still possible."""
    name = ctx.node.name
    target = (ctx.image.engine, ctx.image.version)
    members = await _fetch_member_versions(ctx)
    too_late = name not in members and _is_too_late_to_revert(ctx, members)
    if name not in members and not too_late and await ctx.driver.fetch_image_id(ctx.node) == ctx.node.image_id:
        await _start_old_version(ctx)
        members = await _fetch_member_versions(ctx)
    if members.get(name) not in {None, target}:
        return NodeRevertResult(
            has_rejoined=True, note=f"{name} was reverted to its old version; a retry upgrades it again"
        )
    if name in members:
        return None
    if too_late:
        return NodeRevertResult(
            has_rejoined=False,
            note=f"{name} cannot be reverted, because the other nodes run {ctx.image.reference} and do not accept an "
            "older version",
        )
    return await _reinstall_old_version(ctx, driver)


async def _restart_node(ctx: StepContext) -> NodeRevertResult:
    """Start a stopped node with its unchanged release, and wait for it to join."""
    name = ctx.node.name
    try:
        await start_planned_version(ctx, ctx.node)
    except HostUnreachableError:
        raise
    except DriverError as error:
        return NodeRevertResult(has_rejoined=False, note=f"{name} failed to restart: {error.message}")
    watch = NodeWatch(ctx)
    if await _wait_for_join(ctx, watch):
        return NodeRevertResult(has_rejoined=True, note=f"{name} is running again; a retry starts over with this node")
    cause = watch.problem and f" ({watch.problem})"
    return NodeRevertResult(has_rejoined=False, note=f"{name} started, but did not join the cluster{cause}")


async def _restart_node_on_old_host(ctx: StepContext, host: NewHost) -> NodeRevertResult | None:
    """Restart a node on its old host after a failed move.

    The installation on the old host is still intact. Does nothing if the node is already in the cluster.
    """
    if await _is_member(ctx) or host.model:
        return None
    old = replace(ctx.node, address=host.source)
    if ctx.node.address != host.source:
        ctx.check_lease()
        await ctx.driver.stop(ctx.node, timeout_s=ctx.settings.stop_timeout_s)
        await ctx.machine_driver.set_enabled(ctx.node, task_id=ctx.task_id, enabled=False)
        await ctx.relocate(host.source)
        await ctx.machine_driver.set_enabled(old, task_id=ctx.task_id, enabled=True)
    result = await _restart_node(replace(ctx, node=old))
    try:
        await ctx.machine_driver.revert_seed_hosts(old, host, task_id=ctx.task_id)
    except DriverError as error:
        return replace(result, note=f"{result.note}; the seed hosts may still list {host.name}: {error.message}")
    return result


def _is_too_late_to_revert(ctx: StepContext, members: dict[str, tuple[EngineKind, Version] | None]) -> bool:
    """Return whether all members run a target that refuses the old version.

    Raises UnresponsiveMemberError if that depends on a member whose version is unknown.
    """
    other_releases = set(members.values()) - {None, (ctx.image.engine, ctx.image.version)}
    if not members or other_releases or not _is_old_version_rejected(ctx):
        return False
    if unknown := [name for name, release in members.items() if release is None]:
        raise UnresponsiveMemberError(unknown)
    return True


def _is_old_version_rejected(ctx: StepContext) -> bool:
    """Return whether upgraded nodes would refuse to let a node with the old version join.

    Most engine releases refuse only nodes with an older major version.
    """
    image = ctx.image
    strict = image.engine is EngineKind.ELASTICSEARCH and image.version.major >= _FIRST_STRICT_MAJOR
    return strict or image.engine is not ctx.cluster.engine or image.version.major > ctx.cluster.version.major


async def _fetch_member_versions(ctx: StepContext) -> dict[str, tuple[EngineKind, Version] | None]:
    """Return each member's release, or None if it does not respond. The failed node counts only while it runs."""
    members = await ctx.engine.fetch_members()
    if ctx.node.name in members.unresponsive_names and await ctx.hosts.find_process(ctx.node) is None:
        raise UnresponsiveMemberError([ctx.node.name])  # the master is about to remove it
    releases = {member.name: (member.engine, member.version) for member in members.responding}
    return {name: releases.get(name) for name in members.by_name}


async def _start_old_version(ctx: StepContext) -> None:
    """Start the old version, which is still installed because the task failed early or the host rebooted."""
    ctx.check_lease()
    try:
        await ctx.driver.start(ctx.node)
        await _wait_for_join(ctx, NodeWatch(ctx))
    except HostUnreachableError:
        raise
    except DriverError as error:  # reinstalling may still help
        _log.info("the old version failed to start", node=ctx.node.name, error=error.message)


async def _reinstall_old_version(ctx: StepContext, driver: RevertDriver) -> NodeRevertResult:
    """Reinstall and start the old version.

    If the old version also fails to start, the new version is installed again, because it may only have been slow to
    start.
    """
    name = ctx.node.name
    changed = True
    ctx.check_lease()
    try:
        old = await driver.revert(ctx.node, task_id=ctx.task_id)
        watch = NodeWatch(ctx)
        if await _wait_for_join(ctx, watch):
            return NodeRevertResult(has_rejoined=True, note=f"{name} was reverted to {old}; a retry upgrades it again")
        has_exited = await ctx.hosts.find_process(ctx.node) is None
        cause = (await ctx.hosts.explain_exit(ctx.node) if has_exited else watch.problem) or "it did not join"
    except HostUnreachableError:
        raise
    except DriverError as error:
        cause, changed = error.message, not isinstance(error, CannotRevertError)
    note = f"{name} could not be reverted ({cause}), and needs manual repair"
    ctx.check_lease()
    try:
        if changed:
            await ctx.driver.stop(ctx.node, timeout_s=ctx.settings.stop_timeout_s)
            await ctx.driver.switch_image(ctx.node, ctx.image, task_id=ctx.task_id, fresh_data=False)
            await ctx.driver.restore_config(ctx.node, ctx.image, task_id=ctx.task_id)
        await start_planned_version(ctx, ctx.node)
    except DriverError as error:
        note = f"{note}; {ctx.image.reference} also failed to start: {error.message}"
    return NodeRevertResult(has_rejoined=False, note=note)


async def _wait_for_join(ctx: StepContext, watch: NodeWatch) -> bool:
    """Wait for the node to join the cluster. Returns False if its process exits or the boot timeout expires."""
    async for _ in ctx.poll_until_timeout(ctx.settings.boot_timeout_s):
        if ctx.node.name in await ctx.engine.fetch_members():
            return True
        if await ctx.hosts.find_process(ctx.node) is None:
            return False
        await watch.read_log([ctx.node])
    return False
