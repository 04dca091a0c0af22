"""The directory layout of a local node, and helpers for small state files."""

import json
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from shardlift.config.state_dir import validate_path_component, write_private_file
from shardlift.model import Node


class NodePaths:
    """The paths in a node's directory.

    The directories in `engine_owned` belong to the engine's user, and Shardlift accesses them through the host agent.
    All other paths are writable only by Shardlift's user.
    """

    def __init__(self, root: Path) -> None:
        self.root = root
        self.engine = root / "engine"  # a symlink to an image directory
        self.config = root / "config"
        self.data = root / "data"
        self.logs = root / "logs"
        self.run = root / "run"  # locks and the identity of the process
        self.tmp = self.run / "tmp"
        self.backups = root / "backups"
        self.rendered = root / "rendered"  # the unchanged defaults of each image
        self.state = root / "node.json"
        self.snapshots = root.parent / "snapshots"  # all nodes of the cluster share it
        self.engine_owned = (self.tmp, self.logs, self.config, self.data)  # data changes its owner last

    @classmethod
    def from_node(cls, nodes_path: Path, node: Node) -> NodePaths:
        return cls(
            nodes_path
            / validate_path_component(node.cluster_id, "cluster_id")
            / validate_path_component(node.name, "node name")
        )

    def log_action(self, effect: str, **facts: Any) -> None:
        """Append a line to host.log, the record of every action that Shardlift performed on the host."""
        line = {"time": datetime.now(UTC).isoformat(), "effect": effect, **facts}
        with (self.root / "host.log").open("a", encoding="utf-8") as sink:
            sink.write(json.dumps(line) + "\n")


def read_json(path: Path) -> dict[str, Any]:
    """Return the JSON object in the file. Empty if the file is missing or damaged."""
    try:
        data = json.loads(path.read_text("utf-8"))
    except FileNotFoundError, NotADirectoryError, ValueError:
        return {}
    return data if isinstance(data, dict) else {}


def write_json(path: Path, data: dict[str, Any]) -> None:
    """Write a JSON file atomically and durably."""
    write_private_file(path, json.dumps(data, indent=1))
