"""The paths of a local node's files, and how to read and write small state files."""

from __future__ import annotations

import json
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from shardlift.home import path_part, write_file
from shardlift.model import Node


@dataclass(frozen=True, slots=True)
class NodePaths:
    """A node's folder. Only Shardlift's user can write to it, except for `engine_owned`.

    `engine` is a link to an image's folder. `rendered` has the unchanged defaults of each image."""

    root: Path

    @classmethod
    def of(cls, nodes_path: Path, node: Node) -> NodePaths:
        return cls(nodes_path / path_part(node.cluster_id, "cluster_id") / path_part(node.name, "node name"))

    @property
    def engine(self) -> Path:
        return self.root / "engine"

    @property
    def config(self) -> Path:
        return self.root / "config"

    @property
    def data(self) -> Path:
        return self.root / "data"

    @property
    def logs(self) -> Path:
        return self.root / "logs"

    @property
    def run(self) -> Path:
        """Locks and the identity of the process. They belong to Shardlift's user; only `tmp` is the engine's."""
        return self.root / "run"

    @property
    def tmp(self) -> Path:
        return self.run / "tmp"

    @property
    def engine_owned(self) -> tuple[Path, ...]:
        """The folders that the engine's user can write to: the agent works there. Data changes its owner last."""
        return (self.tmp, self.logs, self.config, self.data)

    @property
    def backups(self) -> Path:
        return self.root / "backups"

    @property
    def rendered(self) -> Path:
        return self.root / "rendered"

    @property
    def snapshots(self) -> Path:
        """The folder for the cluster's snapshots. All nodes of the cluster share it."""
        return self.root.parent / "snapshots"

    @property
    def state(self) -> Path:
        return self.root / "node.json"

    def aside(self, key: str, *, again: bool = False) -> Path:
        """Where `switch` with this key moves the old data. `again`: where `hand_over` moves data that is newer."""
        return self.root / f"data.{path_part(key, 'key')}{'.again' if again else ''}"

    def log(self, effect: str, **facts: Any) -> None:
        """Append one line to host.log, which proves what Shardlift did on the host, and how often."""
        line = {"time": datetime.now(UTC).isoformat(), "effect": effect, **facts}
        with (self.root / "host.log").open("a", encoding="utf-8") as sink:
            sink.write(json.dumps(line) + "\n")


def read_json(path: Path) -> dict[str, Any]:
    """Return the JSON object in the file. Empty if the file is missing or damaged."""
    try:
        data = json.loads(path.read_text("utf-8"))
    except (FileNotFoundError, NotADirectoryError, ValueError):
        return {}
    return data if isinstance(data, dict) else {}


def write_json(path: Path, data: dict[str, Any]) -> None:
    """Replace the file in one step. It survives a power failure."""
    write_file(path, json.dumps(data, indent=1))
