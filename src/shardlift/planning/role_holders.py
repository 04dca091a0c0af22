"""The nodes that provide each data tier and each service role, such as `ingest`."""

from collections import defaultdict
from collections.abc import Mapping

from shardlift.model import EngineKind, ObservedNode, Version
from shardlift.planning.roles import MASTER_ROLES, find_tier_attribute, get_node_roles
from shardlift.planning.rules.rule_input import RuleInput

COORDINATING = "coordinating-only"
REMOTE_CLIENT = "remote_cluster_client"
SERVICE_ROLES = ("ingest", "ml", "transform", REMOTE_CLIENT, "search", "warm")
_FIRST_TRANSFORMS = Version(7, 2, 0)
_FIRST_TRANSFORM_ROLE = Version(7, 7, 0)
_FIRST_REMOTE_CLIENT_ROLE = Version(7, 8, 0)  # 7.7 has the role, but does not send it to other nodes
_REMOTE_CLIENT_SETTINGS = ("node.remote_cluster_client", "cluster.remote.connect", "search.remote.connect")

Holders = Mapping[str, frozenset[str]]


def find_service_holders(rule_input: RuleInput) -> Holders:
    """Return the node names for each service role in the cluster, and for `COORDINATING`.

    A missing node counts, because it is repaired before any other node stops.
    """
    readiness = rule_input.observation.readiness
    settings = {host.node: host.settings for host in readiness.hosts} if readiness else {}
    roles = {node.name: get_node_roles(node, None) for node in rule_input.missing_nodes}
    roles |= {node.name: infer_roles(node, settings.get(node.name, {})) for node in rule_input.observation.nodes}
    holders = {role: frozenset(name for name in roles if role in roles[name]) for role in SERVICE_ROLES}
    # A coordinating node needs that role for cross-cluster searches, and older releases grant it by default.
    holders[COORDINATING] = frozenset(name for name in roles if roles[name] <= {REMOTE_CLIENT})
    return {role: names for role, names in holders.items() if names}


def infer_roles(node: ObservedNode, settings: Mapping[str, str]) -> frozenset[str]:
    """Return the node's roles, including those that Elasticsearch 6 and early 7.x do not report as roles.

    `settings` are those in its configuration file.
    """
    if node.engine is not EngineKind.ELASTICSEARCH:
        return node.roles
    runs_transforms = _FIRST_TRANSFORMS <= node.version < _FIRST_TRANSFORM_ROLE and node.flavor != "oss"
    implied = {
        "ml": "ml.max_open_jobs" in node.attributes,
        "transform": node.attributes.get("transform.node") == "true" or (runs_transforms and node.is_data_node),
        REMOTE_CLIENT: node.version < _FIRST_REMOTE_CLIENT_ROLE
        and all(settings.get(key) != "false" for key in _REMOTE_CLIENT_SETTINGS),
    }
    return node.roles | {role for role, is_implied in implied.items() if is_implied}


def find_client_nodes(rule_input: RuleInput) -> frozenset[str]:
    """Return the nodes that hold no shards and are not master-eligible.

    Clients often connect only to these nodes, even if they also have a role such as `ingest`, or `ml` by default.
    """
    return frozenset(
        node.name
        for node in rule_input.observation.nodes
        if not (node.is_data_node or node.is_dedicated_search_node or node.roles & MASTER_ROLES)
    )


def find_tier_holders(rule_input: RuleInput) -> Holders:
    """Return the responding nodes of each data tier, keyed by a description such as `the role data_hot`.

    The role `data` serves every tier. A tier can also be a node attribute, such as `box_type=warm`.
    """
    nodes = [node for node in rule_input.observation.nodes if node.is_data_node]
    holders: dict[str, set[str]] = defaultdict(set)
    for role in sorted({role for node in nodes for role in node.roles if role.partition("_")[0] == "data"}):
        serving = {"data", "data_content" if role == "data" else role}
        holders[f"the role {role}"] = {node.name for node in nodes if node.roles & serving}
    for node in nodes:
        if attribute := find_tier_attribute(node):
            holders[f"the attribute {'='.join(attribute)}"].add(node.name)
    return {tier: frozenset(names) for tier, names in holders.items()}
