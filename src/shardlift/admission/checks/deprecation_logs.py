"""Collection of the nodes' deprecation logs for a check."""

from dataclasses import replace

from shardlift.errors import DriverError
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.protocol import Hosts
from shardlift.model import Image, Node, TaskKind
from shardlift.model.deprecation_log import DeprecationLog
from shardlift.planning.rules.deprecation_log import apply_log_level, is_new_major_version
from shardlift.planning.rules.rule_input import RuleInput

_RETRY = "fix the cause and check again, or read the log on the node"


async def add_deprecation_logs(hosts: Hosts | None, rule_input: RuleInput, target: Image) -> RuleInput:
    """Return the rule input with the logs of the nodes for which `target` is a new major version.

    Hosts that the check has not inspected are not contacted, unless Shardlift created their nodes.
    """
    has_access = bool(rule_input.hosts) or not rule_input.has_operator_installation
    if hosts is None or not has_access or rule_input.kind is not TaskKind.UPGRADING or rule_input.deprecation_logs:
        return rule_input
    members = {node.name: node for node in rule_input.observation.nodes if is_new_major_version(node, target)}

    async def read_log(node: Node) -> DeprecationLog | None:
        if (report := rule_input.hosts.get(node.name)) and report.unreachable_reason:
            return DeprecationLog(problem="the host is unreachable", remedy=_RETRY)
        try:
            log = await hosts.read_deprecation_log(node, rule_input.observation.at)
        except DriverError as error:
            return DeprecationLog(problem=error.cause, remedy=error.remedy or _RETRY)
        return log and apply_log_level(rule_input, members[node.name], log)

    nodes = [node for node in rule_input.cluster.nodes if node.name in members]
    results = zip(nodes, await map_concurrently(nodes, read_log), strict=True)
    logs = {node.name: log for node, log in results if log}
    if logs:
        logs |= {
            node.name: DeprecationLog(problem="the node is down", remedy=_RETRY) for node in rule_input.missing_nodes
        }
    return replace(rule_input, deprecation_logs=logs)
