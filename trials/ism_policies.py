"""ISM policies for trials and tests, and what an operator does with Shardlift's printed requests."""

import json
import re
from collections.abc import Mapping, Sequence

from shardlift.engine.calls import Call
from shardlift.model.cluster_objects import Body
from shardlift.simulator import ism_api
from shardlift.simulator.world import SimWorld

DELETE: Body = {"delete": {}}
SHRINK: Body = {"shrink": {"num_new_shards": 1, "target_index_name_template": {"source": "shrunk-{{ctx.index}}"}}}
_REQUEST = re.compile(r"POST (_plugins/_ism/[\w./-]{1,300})(?: (\{[^}]{0,300}\}))?")

State = tuple[Sequence[Body], Body]
"""A state's actions, and the conditions of its transition to the next state."""


def build_policy(states: Mapping[str, State], pattern: str = "", priority: int = 100) -> Body:
    """Build a policy that passes through these states, and then deletes the index. `pattern` is for its template."""
    following = [*states, "delete"][1:]
    definitions = [
        {"name": name, "actions": list(actions), "transitions": [{"state_name": after, "conditions": conditions}]}
        for (name, (actions, conditions)), after in zip(states.items(), following, strict=True)
    ]
    definitions.append({"name": "delete", "actions": [DELETE], "transitions": []})
    templates = [{"index_patterns": [pattern], "priority": priority}] if pattern else None
    return {"default_state": next(iter(states)), "states": definitions, "ism_template": templates}


def send_ism_requests(world: SimWorld, text: str) -> None:
    """Send each request to ISM that the text has."""
    for path, body in _REQUEST.findall(text):
        response = ism_api.respond(world, Call("POST", f"/{path}", body=json.loads(body or "{}")))
        assert not response["failures"], (path, response)
