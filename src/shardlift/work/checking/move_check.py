"""Checks of the destination hosts for node moves."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from shardlift.errors import DriverError
from shardlift.hosts.activity import doing
from shardlift.hosts.at_once import on_each
from shardlift.hosts.protocol import Foreseen, Hosts, Machines, able
from shardlift.model import Cluster, NewHost, Observation, Plan
from shardlift.model.requests import Intent
from shardlift.planning.allocation.limits import zone_attribute
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.planning.rules.zones import forced_zones
from shardlift.text.remedy import advise


async def surveyed(hosts: Hosts, cluster: Cluster, seen: Observation, intent: Intent) -> Mapping[str, NewHost]:
    """Inspect the destination host of each moving node. Raises a single DriverError for all unusable hosts."""

    async def survey(name: str) -> NewHost | DriverError:
        try:
            with doing(name, f"inspecting {intent.hosts[name]}"):
                host = await hosts.survey(cluster.node(name), intent.hosts[name])
        except DriverError as error:
            return error
        if host.model and name in seen.members:
            return DriverError(
                f"{name} is in the cluster, but Shardlift cannot access its host",
                remedy=advise("run `shardlift cluster inspect {}` to see why", cluster.name),
            )
        return replace(host, zone_attribute=zone_attribute(seen.settings, seen.nodes, cluster.nodes))

    found = dict(zip(intent.hosts, await on_each(intent.hosts, survey), strict=True))
    if errors := [one for one in found.values() if isinstance(one, DriverError)]:
        remedies = dict.fromkeys(error.remedy for error in errors if error.remedy)
        raise type(errors[0])("; ".join(error.message for error in errors), remedy="; ".join(remedies) or None)
    return {name: one for name, one in found.items() if isinstance(one, NewHost)}


async def foreseen(hosts: Hosts, rule_input: RuleInput, intent: Intent, plan: Plan | None) -> Foreseen:
    """Predict the problems and file changes of moving the nodes to their new hosts.

    The result is empty if an operator or a host command does that work.
    """
    if not rule_input.new_hosts or intent.policy.operated:
        return Foreseen()
    order = rule_input.new_hosts if plan is None else [node.name for node in plan.nodes if node.host]
    moves = {name: rule_input.new_hosts[name] for name in order}
    return await able(hosts, Machines, "move nodes").foresee_moves(moves, intent.to_zones, forced_zones(rule_input))
