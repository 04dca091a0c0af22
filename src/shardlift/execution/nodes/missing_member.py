"""Diagnostics for a running node that has not joined under its own name, or has lost its data."""

from collections.abc import Iterable, Mapping, Sequence

from shardlift.engine.protocol import Engine
from shardlift.errors import DriverError, UnresponsiveMemberError
from shardlift.execution.context import StepContext, StepFailedError
from shardlift.hosts.protocol import Hosts
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Node, ObservedNode, SubStep
from shardlift.model.observation import Members
from shardlift.model.task import WITHOUT_DATA
from shardlift.planning.advice.discovery import advise_seed_hosts
from shardlift.planning.discovery import Reachability, describe_seeds, format_address, predict_reachability


async def report_unresponsive_members(ctx: StepContext, names: Sequence[str], progress: Mapping[str, object]) -> None:
    """Report the wait for these members. Raises UnresponsiveMemberError instead if that would delay an abort."""
    error = UnresponsiveMemberError(names)
    if (await ctx.control()).aborting:
        raise error
    await ctx.report({**progress, "waiting_for": error.wait_reason})


async def diagnose_missing_node(engine: Engine, node: Node, nodes: Iterable[Node], members: Members) -> str | None:
    """Explain why a node has not joined and how to fix it, or return None if the cause is unknown.

    `nodes`: the nodes that the cluster should have.
    """
    if node.name in members.unresponsive_names:
        return UnresponsiveMemberError([node.name]).message
    quoted_name = quote_name(node.name)
    known = {other.name for other in nodes}
    address = format_address(node.address, node.transport_port)
    renamed = next(
        (name for name, member in members.by_name.items() if member.address == address and name not in known), None
    )
    if renamed is not None:
        return (
            f"a node named {quote_name(renamed)} joined from the address of {quoted_name}: "
            f"set node.name to {quoted_name} on that host, "
            "and restart it"
        )
    return await diagnose_cluster_uuid_mismatch(engine, node)


async def advise_discovery_fix(hosts: Hosts, node: Node, members: Members) -> str | None:
    """Return the cause and remedy if the node's seed hosts lead to no master-eligible node, otherwise None."""
    try:
        config = await hosts.read_discovery_config(node)
    except DriverError:
        return None
    masters = [member for member in members.responding if member.is_master_eligible and member.name != node.name]
    if config is None or not masters or members.unresponsive:
        return None
    address = format_address(node.address, node.transport_port)
    targets = [master.address for master in masters]
    if predict_reachability(config, node.name, address, targets, targets) is Reachability.LIKELY:
        return None
    return advise(
        "{} cannot find the cluster: {}. On its host, {}, restart the node, then try again",
        quote_name(node.name),
        describe_seeds(config),
        advise_seed_hosts(config, masters, (), {}),
    )


async def diagnose_cluster_uuid_mismatch(engine: Engine, node: Node) -> str | None:
    """Return the problem and its remedy if the node reports a different cluster UUID, otherwise None."""
    if not await engine.is_in_other_cluster(node.name):
        return None
    return (
        f"{quote_name(node.name)} is responding, but belongs to a different cluster: "
        "it started without its data. Stop it "
        "now, because anything that clients write to it will be lost. Check path.data, its volume and the discovery "
        "settings, then start it again"
    )


async def require_no_cluster_uuid_mismatch(engine: Engine, nodes: Iterable[Node]) -> None:
    """Raise StepFailedError if any of the nodes has formed a new cluster, because it would never join."""
    for node in nodes:
        if problem := await diagnose_cluster_uuid_mismatch(engine, node):
            raise StepFailedError(problem, remedy="try again when the node has rejoined with its data")


def detect_lost_data(ctx: StepContext, member: ObservedNode) -> dict[str, object]:
    """Return evidence if the node unexpectedly rejoined with an empty data path, otherwise an empty dict."""
    before = ctx.get_evidence(SubStep.SAFETY_CHECK).get("node_id")
    keeps_data = not (ctx.plan.fresh_data or ctx.plan.host or ctx.rejected_task_id)
    return {WITHOUT_DATA: True} if keeps_data and before not in {None, member.id} else {}
