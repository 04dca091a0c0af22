"""Node selection by name, ID, position, wildcard pattern or zone."""

import re
from collections import Counter
from collections.abc import Sequence
from functools import reduce
from operator import and_

from shardlift.errors import NotFoundError, ShardliftError, UsageError
from shardlift.messages.formatting import format_names
from shardlift.model import Cluster, Node
from shardlift.model.values import normalize_keyword, strip_input
from shardlift.model.values.names import format_name_suggestion, is_wildcard_match

_SEARCHES_MAX = 50  # Limited because each one scans all nodes.


def resolve_node(cluster: Cluster, ref: str, field: str, error: type[ShardliftError] = NotFoundError) -> Node:
    """Return the node with the given name, ID or position. Raises `error` with suggestions if there is none.

    Raises UsageError if a position is ambiguous because another node's name contains that number.
    """
    name = strip_input(ref)
    if node := cluster.find_node(ref) or cluster.find_node(name):
        return node
    if node := next((candidate for candidate in cluster.nodes if candidate.id == normalize_keyword(name)), None):
        return node
    names = [node.name for node in cluster.nodes]
    hint = ""
    if re.fullmatch(r"[0-9]{1,6}", name):
        numbered = _find_names_with_number(names, int(name))
        if 1 <= int(name) <= len(names):
            node = cluster.nodes[int(name) - 1]
            if others := [name for name in numbered if name != node.name]:
                raise UsageError(
                    f"{name} could mean {node.name}, which is at that position, or {format_names(others)}",
                    field=field,
                    value=ref,
                    remedy="specify the node name",
                )
            return node
        hint = f"did you mean {format_names(numbered)}? " if numbered else ""
    elif hosted := [node.name for node in cluster.nodes if name in {node.address, f"{node.address}:{node.http_port}"}]:
        hint = f"did you mean {format_names(hosted)}? "
    raise error(
        f"cluster {cluster.name} has no node {ref!r}",
        field=field,
        value=ref,
        remedy=f"{hint or format_name_suggestion(name, names)}its nodes are {format_names(names)}",
    )


def select_nodes_by_name(cluster: Cluster, refs: Sequence[str], field: str) -> list[Node]:
    """Return the nodes that match `refs`. Raises UsageError for the first entry that matches none.

    Each entry is a wildcard pattern such as `data-*`, or a reference that `resolve_node` accepts.
    """
    exact = {key: node for node in cluster.nodes for key in (node.id, node.name)}
    searched = {ref for ref in refs if ref not in exact and ("*" in ref or ref.isdecimal())}
    if len(searched) > _SEARCHES_MAX:
        reason = f"specify at most {_SEARCHES_MAX} patterns and positions"
        raise UsageError(reason, field=field, value=len(searched), remedy="use node names instead")
    selected = []
    for ref in refs:
        candidates = cluster.nodes if ref in searched else ()
        matches = [node for node in candidates if is_wildcard_match(node.name, strip_input(ref))]
        selected += matches or [exact.get(ref) or resolve_node(cluster, ref, field, UsageError)]
    return selected


def select_nodes_by_zone(cluster: Cluster, zones: Sequence[str], field: str) -> list[Node]:
    """Return the nodes in the given zones. Raises UsageError for the first zone that has no nodes."""
    known = sorted({node.zone for node in cluster.nodes} - {""})
    if (unknown := min({*zones} - {*known}, default=None)) is not None:
        raise UsageError(
            f"no node of cluster {cluster.name} is in zone {unknown!r}",
            field=field,
            value=unknown,
            remedy=f"{format_name_suggestion(unknown, known)}its zones are {format_names(known)}"
            if known
            else "its nodes have no zones",
        )
    return [node for node in cluster.nodes if node.zone in zones]


def _find_names_with_number(names: Sequence[str], number: int) -> list[str]:
    """Return the names that contain the number.

    Numbers that all names share are ignored, such as the final 1 in `books-ess-esn-2-1`.
    """
    numbers = {name: Counter(map(int, re.findall(r"[0-9]{1,9}", name))) for name in names}
    shared = reduce(and_, numbers.values()) if numbers else Counter()
    return [name for name in names if numbers[name][number] > shared[number]]
