"""Engine responses from the recordings in `tests/data/engine`."""

import json
from collections.abc import Callable
from pathlib import Path

from shardlift.engine.calls import Call
from shardlift.simulator.responses import apply_filter_path
from tests.support.clusters.engine_servers import FakeResponse, ReceivedRequest

DATA = Path(__file__).parents[2] / "data" / "engine"
DEFAULTS = {
    "cluster.routing.allocation.disk.watermark.low": "85%",
    "cluster.routing.allocation.awareness.attributes": [],
    "cluster.name": "lab",
}
LATER_MS = 2_000_000_000_000  # later than the creation time of the recorded indices
SYNTHETIC_RESPONSES: dict[str, object] = {
    "GET /_snapshot/_all": {"r1": {"type": "fs", "settings": {}}},
    "GET /_snapshot/r1/s1": {
        "snapshots": [
            {
                "snapshot": "s1",
                "state": "SUCCESS",
                "indices": ["books", ".dotted-x"],
                "start_time_in_millis": LATER_MS,
                "end_time_in_millis": LATER_MS,
            }
        ]
    },
    "GET /_dangling": {"_nodes": {"failed": 0}, "dangling_indices": [{"index_name": "ghost"}]},
}


def replay_responses(
    cluster: str, overrides: dict[str, FakeResponse] | None = None
) -> Callable[[ReceivedRequest], FakeResponse]:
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

    def respond(received: ReceivedRequest) -> FakeResponse:
        request = f"{received.method} {received.path}"
        for prefix, reply in (overrides or {}).items():
            if request.startswith(prefix):
                return reply
        if "reindex" in received.params.get("actions", ""):
            return FakeResponse(200, {"tasks": [{"node": "x", "id": 7, "action": "indices:data/write/reindex"}]})
        if request in SYNTHETIC_RESPONSES:
            return FakeResponse(200, SYNTHETIC_RESPONSES[request])
        name = next((name for prefix, name in files.items() if request.startswith(prefix)), None)
        body = json.loads((DATA / cluster / f"{name}.json").read_text("utf-8")) if name else {"acknowledged": True}
        if name == "settings" and "include_defaults" in received.params:
            body["defaults"] = DEFAULTS
        return FakeResponse(200, body)

    return respond


def apply_call_filter(call: Call, body: dict) -> object:
    return apply_filter_path(body, [path.split(".") for path in call.params["filter_path"].split(",")])
