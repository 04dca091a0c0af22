"""Node role lookups that also work while a node is missing from the cluster."""

from shardlift.model import InstanceType, Node, ObservedNode
from shardlift.planning.rules.rule_input import RuleInput

# Data moves from colder to warmer nodes only by policy, so upgrading colder tiers first leaves nothing there that an
# older, warmer node must read. Elasticsearch 8 upgrade guide: frozen, cold, warm, hot, other data, then the rest.
TIERS = ("data_frozen", "data_cold", "data_warm", "data_hot")
_OTHER_DATA = 4
_NO_DATA = 5
_DEDICATED_MASTER = 6
MASTER_ROLES = frozenset({"master", "cluster_manager"})
_ALL_ROLES = frozenset({"data", "ingest", "cluster_manager"})


def get_node_roles(node: Node, member: ObservedNode | None) -> frozenset[str]:
    """Return the roles that the node reports, falling back to its stored roles and then to the engine's defaults."""
    if member is not None:
        return member.roles
    is_coordinating = node.instance_type is InstanceType.CLIENT  # adopted with an empty list of roles
    return frozenset(node.roles) or (frozenset() if is_coordinating else _ALL_ROLES)


def is_master_eligible(node: Node, member: ObservedNode | None) -> bool:
    return bool(get_node_roles(node, member) & MASTER_ROLES)


def is_data_node(node: Node, member: ObservedNode | None) -> bool:
    return any(role == "data" or role.startswith("data_") for role in get_node_roles(node, member))


def get_tier_rank(node: Node, member: ObservedNode | None) -> int:
    """Return the node's sort rank, based on its data tier.

    Tiers rank from 0 (frozen) to 3 (hot). Other data nodes rank 4, nodes without data 5, and dedicated masters 6.
    A node with several tier roles ranks by the warmest, because it sends data to the nodes of the colder tiers.
    """
    roles = get_node_roles(node, member)
    if node.instance_type is InstanceType.COLD:
        return TIERS.index("data_cold")
    if not is_data_node(node, member):
        return _DEDICATED_MASTER if node.instance_type is InstanceType.MASTER else _NO_DATA
    if member is not None and (attribute := find_tier_attribute(member)):
        return TIERS.index(f"data_{attribute[1].lower()}")
    return max((at for at, name in enumerate(TIERS) if name in roles), default=_OTHER_DATA)


def find_tier_attribute(member: ObservedNode) -> tuple[str, str] | None:
    """Return the attribute that names the node's tier, such as `("box_type", "warm")`, unless one role names it.

    Elasticsearch before 7.10 and OpenSearch have no tier roles, and later releases give a node all of them by default.
    """
    if len(member.roles.intersection(TIERS)) == 1:
        return None
    return min((item for item in member.attributes.items() if f"data_{item[1].lower()}" in TIERS), default=None)


def get_expected_data_nodes(rule_input: RuleInput) -> frozenset[str]:
    """Return the names of all data nodes, including those that are down or not managed by Shardlift."""
    present = {member.name for member in rule_input.observation.nodes if member.is_data_node}
    return frozenset(present | {node.name for node in rule_input.missing_nodes if is_data_node(node, None)})


def get_expected_masters(rule_input: RuleInput) -> frozenset[str]:
    """Return the names of all master-eligible nodes, including those that are down or not managed by Shardlift."""
    present = {member.name for member in rule_input.observation.nodes if member.is_master_eligible}
    return frozenset(present | {node.name for node in rule_input.missing_nodes if is_master_eligible(node, None)})
