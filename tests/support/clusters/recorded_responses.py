"""Engine responses from the recordings in `tests/data/engine`."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

from shardlift.engine.calls import Call
from tests.support.clusters.engine_servers import Asked, Reply
from tests.support.clusters.rest_cluster import filtered

DATA = Path(__file__).parents[2] / "data" / "engine"
DEFAULTS = {
    "cluster.routing.allocation.disk.watermark.low": "85%",
    "cluster.routing.allocation.awareness.attributes": [],
    "cluster.name": "lab",
}
LATER_MS = 2_000_000_000_000  # later than the creation time of the recorded indices
MADE_UP: dict[str, object] = {
    "GET /_snapshot/_all": {"r1": {"type": "fs", "settings": {}}},
    "GET /_snapshot/r1/s1": {
        "snapshots": [
            {"snapshot": "s1", "state": "SUCCESS", "start_time_in_millis": LATER_MS, "end_time_in_millis": LATER_MS}
        ]
    },
    "GET /_dangling": {"_nodes": {"failed": 0}, "dangling_indices": [{"index_name": "ghost"}]},
}


def recorded(cluster: str, overrides: dict[str, Reply] | None = None) -> Callable[[Asked], Reply]:
    """Return a request handler that replays the recorded responses of a cluster.

    `overrides` maps a prefix of `METHOD path` to the response to return instead.
    """

    files = {
        "GET /_cluster/health": "health",
        "GET /_cluster/state/master_node,nodes": "members",
        "GET /_cluster/state/nodes,routing_table": "routing",
        "GET /_cluster/state/metadata": "metadata",
        "GET /_cluster/settings": "settings",
        "GET /_nodes/stats": "stats",
        "GET /_nodes": "nodes",
        "GET /_snapshot/_status": "running_snapshots",
        "GET /_snapshot/r1/": "snapshots",
        "GET /_recovery": "recoveries",
        "GET /_tasks": "tasks",
        "POST /_cluster/allocation/explain": "explain_stuck",
    }

    def answer(asked: Asked) -> Reply:
        request = f"{asked.method} {asked.path}"
        for start, reply in (overrides or {}).items():
            if request.startswith(start):
                return reply
        if "reindex" in asked.params.get("actions", ""):
            return Reply(200, {"tasks": [{"node": "x", "id": 7, "action": "indices:data/write/reindex"}]})
        if request in MADE_UP:
            return Reply(200, MADE_UP[request])
        name = next((name for start, name in files.items() if request.startswith(start)), None)
        body = json.loads((DATA / cluster / f"{name}.json").read_text("utf-8")) if name else {"acknowledged": True}
        if name == "settings" and "include_defaults" in asked.params:
            body["defaults"] = DEFAULTS
        return Reply(200, body)

    return answer


def asked(call: Call, body: dict) -> object:
    return filtered(body, [path.split(".") for path in call.params["filter_path"].split(",")])
