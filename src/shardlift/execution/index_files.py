"""The search on the hosts for the files that the analyzers of indices read."""

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace

from shardlift.errors import DriverError
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.protocol import Hosts
from shardlift.model import Node, Policy
from shardlift.planning.roles import is_data_node
from shardlift.planning.rules.index_files import group_indices_by_file
from shardlift.planning.rules.rule_input import RuleInput


async def find_missing_files(
    hosts: Hosts, nodes: Iterable[Node], paths: Collection[str]
) -> Mapping[str, tuple[str, ...]]:
    """Return the missing files of each data node whose host can be examined. Other checks report an unreachable one."""

    async def examine(node: Node) -> tuple[str, ...] | None:
        with suppress(DriverError):
            return await hosts.find_missing_files(node, sorted(paths)) if paths else ()
        return None

    data = [node for node in nodes if hosts.inspects and is_data_node(node, None)]
    results = zip(data, await map_concurrently(data, examine), strict=True)
    return {node.name: missing for node, missing in results if missing is not None}


async def add_missing_files(hosts: Hosts, rule_input: RuleInput, policy: Policy) -> RuleInput:
    """Return the input of `index_files_present`: for the node that is about to stop, or else for all."""
    if policy.is_operator_managed or not hosts.inspects:
        return rule_input
    unreachable = {name for name, report in rule_input.hosts.items() if report.unreachable_reason}
    nodes = [rule_input.node] if rule_input.node else rule_input.cluster.nodes
    paths = group_indices_by_file(rule_input.observation)
    missing = await find_missing_files(hosts, (node for node in nodes if node.name not in unreachable), paths)
    return replace(rule_input, missing_files=missing, runs_script=bool(policy.script))
