"""Keeps a node's name stable when the engine reports a different one.

A node without `node.name` takes its host name, which in a container is the container ID and changes with every upgrade.
Tasks refer to nodes by name, so the client replaces the reported name with the one stored for the node ID.
"""

from collections.abc import Mapping
from typing import Any


class NodeNames:
    """A mapping between stored node names and the names that the engine reports.

    `ids` maps stored names to node IDs. `renamed` maps stored names to reported names, for nodes where the two are
    known to differ.
    """

    def __init__(self, ids: Mapping[str, str]) -> None:
        self.ids = dict(ids)
        self.renamed: dict[str, str] = {}

    def translate_names(self, response: Any) -> None:
        """Replace the reported node names with the stored ones, in a response that lists nodes by ID."""
        nodes = response.get("nodes") if self.ids and isinstance(response, dict) else None
        if not isinstance(nodes, dict):
            return
        entries = {node_id: entry for node_id, entry in nodes.items() if isinstance(entry, dict) and "name" in entry}
        reported = {entry["name"] for entry in entries.values()}
        for name, node_id in self.ids.items():
            entry = entries.get(node_id)
            if name in reported:  # a matching name takes precedence, even if the node ID has changed
                self.renamed.pop(name, None)
            elif entry is not None and entry["name"] not in self.ids:
                self.renamed[name], entry["name"] = entry["name"], name

    def to_selector(self, name: str) -> str:
        """Return the name or ID that selects this node in a request."""
        return self.ids[name] if name in self.renamed else name

    def to_stored_name(self, reported: str) -> str:
        return next((name for name, current in self.renamed.items() if current == reported), reported)
