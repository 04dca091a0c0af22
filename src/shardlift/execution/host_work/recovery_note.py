"""The note left on a stopped node's host, which tells an operator how to continue if Shardlift is unavailable."""

import socket
from collections.abc import Iterable, Iterator

from shardlift.execution.context import StepContext
from shardlift.execution.dependent_units import UNITS, StoppedUnits
from shardlift.execution.undo_log import JOBS, LIMIT, TOKEN, VALUE
from shardlift.messages.quoting import command, quote_name, request
from shardlift.planning.advice.discovery import describe_start_order
from shardlift.store.hooks import TRAFFIC
from shardlift.store.journal import SettingChange


async def build_recovery_note(ctx: StepContext) -> tuple[str, ...]:
    """Return the lines of the recovery note for the node's host.

    Call this after all setting changes for the node's stop are in the undo log.
    """
    lines = [
        f"Task {ctx.task_id} is working on node {quote_name(ctx.node.name)} of cluster {quote_name(ctx.cluster.name)}.",
        f"To continue it, run this on {quote_name(socket.gethostname())}, with SHARDLIFT_HOME={ctx.settings.home}:",
        f"   {command('shardlift task watch {}', ctx.task_id)}",
    ]
    if (host := ctx.plan.host) is not None:
        lines.append(f"The node is moving from {host.source} to {host.address}. Start it on only one of these hosts.")
    if ctx.starts_first:
        lines.append(f"If you start the nodes manually, {describe_start_order(ctx.starts_first)}.")
    changes = await ctx.undo_log.list_unreverted_changes()
    if requests := [f"   {line}" for line in _generate_revert_requests(changes)]:
        lines += [
            "If you start the engine manually, restore the cluster settings after the node has joined:",
            *requests,
        ]
    for change in changes:
        if change.kind == TRAFFIC:
            pools = f" ({change.before})" if change.before else ""
            lines.append(f"Then add {quote_name(change.ours)} to the load balancer{pools} again.")
        elif change.kind == UNITS and change.ours == ctx.node.name:
            units = StoppedUnits.from_change(change)
            lines.append(f"The stop has also stopped these units on {units.address}. Start them after the engine:")
            lines += (f"   {command('systemctl start {}', name)}" for name in units.names)
    return tuple(lines)


def _generate_revert_requests(changes: Iterable[SettingChange]) -> Iterator[str]:
    """Yield the REST requests that revert the given setting changes.

    `changes` must be ordered newest first, so that each setting is restored to its oldest value. Voting exclusions are
    omitted, because they are always removed before a node stops.
    """
    before: dict[tuple[str, str], str | None] = {}
    for change in changes:
        if change.kind in {VALUE, TOKEN} or (change.kind == LIMIT and change.ours):
            before[change.layer, change.key] = change.before
        elif change.kind == JOBS:
            yield request("POST _{}/set_upgrade_mode?enabled=false", change.key)
    for (layer, key), value in before.items():
        yield request("PUT _cluster/settings", body={layer: {key: value}})
