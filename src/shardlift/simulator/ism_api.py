"""The REST API of the simulated ISM plugin. Its responses have the shape of the real ones, for the same parsers."""

from collections.abc import Callable, Sequence
from copy import deepcopy
from http import HTTPStatus
from typing import Any
from urllib.parse import unquote

from shardlift.model.ism import ISM_OFF
from shardlift.simulator import ism
from shardlift.simulator.calls import SimCalls
from shardlift.simulator.index_creation import make_refusal
from shardlift.simulator.ism_jobs import IsmBody, IsmJob
from shardlift.simulator.world import SimWorld
lazy from shardlift.engine.backend_roles import ISM_FILTER
lazy from shardlift.engine.calls import Call

_POLICY_KEYS = ("index.plugins.index_state_management.policy_id", "index.opendistro.index_state_management.policy_id")


class SimIsmRequester:
    """An `engine.calls.Requester` for the requests of `engine.ism`."""

    def __init__(self, calls: SimCalls) -> None:
        self._calls = calls

    async def __call__[T](self, call: Call, read: Callable[[Any], T], /) -> T:
        if not call.path.startswith("/_plugins/_ism/"):
            return read(_describe_context(self._calls.world, call.path))
        action, _, names = call.path.removeprefix("/_plugins/_ism/").partition("/")
        if call.method != "GET":
            return read(await self._calls.change(f"ism_{action}", unquote(names), lambda world: respond(world, call)))
        async with self._calls.read(f"ism_{action}", unquote(names)) as world:
            return read(respond(world, call))


def _describe_context(world: SimWorld, path: str) -> IsmBody:
    """Return the response to one of the requests that show whether ISM has hidden something."""
    responses: dict[str, IsmBody] = {
        "/_cluster/settings": {
            "defaults": {ISM_FILTER: "true" if world.surroundings.ism_hidden_policies else "false"},
            "persistent": dict(world.persistent),
            "transient": dict(world.transient),
        },
        "/_cluster/state/metadata": {"metadata": {"indices": {name: {"state": "open"} for name in world.indices}}},
        "/_plugins/_security/authinfo": {"roles": ["shardlift"]},
        "/_plugins/_security/whoami": {"is_admin": False},
    }
    return responses[path]


def respond(world: SimWorld, call: Call) -> IsmBody:
    """Return the response to a request. Raises EngineError."""
    action, _, path = call.path.removeprefix("/_plugins/_ism/").partition("/")
    names = [unquote(name) for name in path.split(",") if name]
    body = dict(call.body) if isinstance(call.body, dict) else {}
    ism.apply_templates(world)
    if action == "explain":
        return _explain(world, names, shows_policy="show_policy" in call.params)
    if action != "policies":
        return _change_assignments(world, action, names, body)
    if names:
        ism.put_policy(world, names[0], body["policy"])
        return {"_id": names[0]}
    entries = [
        {"_id": name, "_seq_no": document.seq_no, "_primary_term": 1, "policy": deepcopy(document.body)}
        for name, document in sorted(world.surroundings.ism_policies.items())
        if name not in world.surroundings.ism_hidden_policies
    ]
    return {"policies": entries, "total_policies": len(entries)}


def _explain(world: SimWorld, names: Sequence[str], *, shows_policy: bool) -> IsmBody:
    jobs = world.surroundings.ism_jobs
    response: IsmBody = {}
    for name in names or sorted(jobs):
        if name in world.surroundings.ism_hidden_indices:
            continue
        if name in jobs:
            response[name] = _describe_job(world, name, jobs[name])
            response[name] |= {"policy": deepcopy(jobs[name].policy.body)} if shows_policy else {}
        elif name in world.indices:
            response[name] = dict.fromkeys((*_POLICY_KEYS, "enabled"))
    return response | {"total_managed_indices": len(response.keys() & jobs)}


def _describe_job(world: SimWorld, name: str, job: IsmJob) -> IsmBody:
    policy = job.policy.body["policy_id"]
    entry = {**dict.fromkeys(_POLICY_KEYS, policy), "index": name, "index_uuid": f"uuid-of-{name}", "policy_id": policy}
    entry["enabled"] = not (job.has_failed or job.is_completed)
    if not job.state:
        return entry
    entry |= {"policy_seq_no": job.policy.seq_no, "policy_primary_term": 1}
    entry["index_creation_date"] = int(world.indices[name].settings.get("index.creation_date", 0))
    if job.is_completed:
        return entry | {"policy_completed": True}
    entry |= {"retry_info": {"failed": False, "consumed_retries": 0}, "info": {"message": job.message}}
    if job.transition_to:
        return entry | {"transition_to": job.transition_to}
    entry["state"] = {"name": job.state, "start_time": job.state_ms}
    if job.action_number is not None:
        entry["action"] = {"name": job.action, "start_time": job.action_ms, "index": job.action_number}
        entry["action"] |= {"failed": job.has_failed, "consumed_retries": job.retries, "last_retry_time": job.retry_ms}
        entry["step"] = {"name": job.step, "start_time": job.action_ms, "step_status": job.step_status}
    return entry


def _change_assignments(world: SimWorld, action: str, names: Sequence[str], body: IsmBody) -> IsmBody:
    if missing := [name for name in names if name not in world.indices]:
        raise make_refusal("index_not_found_exception", f"no such index [{missing[0]}]", HTTPStatus.NOT_FOUND)
    if "policy_id" in body and body["policy_id"] not in world.surroundings.ism_policies:
        raise make_refusal("status_exception", f"Could not find policy={body['policy_id']}", HTTPStatus.NOT_FOUND)
    failures = [
        {"index_name": name, "index_uuid": f"uuid-of-{name}", "reason": reason}
        for name in names
        if (reason := _change_assignment(world, action, name, body))
    ]
    return {"updated_indices": len(names) - len(failures), "failures": bool(failures), "failed_indices": failures}


def _change_assignment(world: SimWorld, action: str, name: str, body: IsmBody) -> str:
    """Return why the request fails for this index, or an empty string.

    `change_policy` takes effect at once, and chooses a state only before the first run.
    """
    jobs = world.surroundings.ism_jobs
    if action == "add" and name in jobs:
        return "This index already has a policy, use the update policy API to update index policies"
    if action != "add" and name not in jobs:
        return (
            "This index does not have a policy to remove" if action == "remove" else "This index is not being managed"
        )
    if action == "add":
        ism.add_policy(world, name, body["policy_id"])
    elif action == "remove":
        world.indices[name].settings[next(iter(ISM_OFF))] = "false"
        del jobs[name]
    elif action == "retry":
        ism.retry_job(jobs[name])
    else:
        jobs[name].policy = world.surroundings.ism_policies[body["policy_id"]]
        jobs[name].first_state = body.get("state", "")
    return ""
