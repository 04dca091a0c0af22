"""Checks of the destination hosts for node moves."""

from collections.abc import Mapping
from dataclasses import replace

from shardlift.errors import DriverError
from shardlift.hosts.activity import track_activity
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.protocol import Hosts, MachineDriver, MovePreview, require_capability
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, NewHost, Observation, Plan
from shardlift.model.requests import Intent
from shardlift.planning.allocation.limits import detect_zone_attribute
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.planning.rules.zones import plan_forced_zones


async def inspect_new_hosts(
    hosts: Hosts, cluster: Cluster, observation: Observation, intent: Intent
) -> Mapping[str, NewHost]:
    """Inspect the destination host of each moving node. Raises a single DriverError for all unusable hosts."""

    async def inspect_host(name: str) -> NewHost | DriverError:
        try:
            with track_activity(name, f"inspecting {intent.hosts[name]}"):
                host = await hosts.inspect_new_host(cluster.get_node(name), intent.hosts[name])
        except DriverError as error:
            return error
        if host.model and name in observation.members:
            return DriverError(
                f"{name} is in the cluster, but Shardlift cannot access its host",
                remedy=advise("run `shardlift cluster inspect {}` to see why", cluster.name),
            )
        return replace(
            host, zone_attribute=detect_zone_attribute(observation.settings, observation.nodes, cluster.nodes)
        )

    results = dict(zip(intent.hosts, await map_concurrently(intent.hosts, inspect_host), strict=True))
    if errors := [result for result in results.values() if isinstance(result, DriverError)]:
        remedies = dict.fromkeys(error.remedy for error in errors if error.remedy)
        raise type(errors[0])("; ".join(error.message for error in errors), remedy="; ".join(remedies) or None)
    return {name: result for name, result in results.items() if isinstance(result, NewHost)}


async def preview_node_moves(hosts: Hosts, rule_input: RuleInput, intent: Intent, plan: Plan | None) -> MovePreview:
    """Predict the problems and file changes that moving the nodes to their new hosts would cause.

    The result is empty if an operator or a host command moves the nodes instead of Shardlift.
    """
    if not rule_input.new_hosts or intent.policy.is_operator_managed:
        return MovePreview()
    order = rule_input.new_hosts if plan is None else [node.name for node in plan.nodes if node.host]
    moves = {name: rule_input.new_hosts[name] for name in order}
    return await require_capability(hosts, MachineDriver, "move nodes").preview_moves(
        moves, intent.to_zones, plan_forced_zones(rule_input)
    )
