"""The simulated Index State Management (ISM) plugin of OpenSearch.

Each run takes one step for each managed index, and none while the nodes' versions differ. Sources:
`ManagedIndexCoordinator`, `ManagedIndexRunner` and `SkipExecution` of the index-management plugin.
"""

from copy import deepcopy
from fnmatch import fnmatchcase

from shardlift.model.cluster_objects import Body
from shardlift.model.ism import ISM_OFF, TRANSITION
from shardlift.model.lifecycle import ISM_CONFIG_INDEX, parse_ms
from shardlift.simulator import ism_steps
from shardlift.simulator.entities import IndexSpec, SimIndex
from shardlift.simulator.ism_jobs import IsmBody, IsmJob, IsmPolicyDocument
from shardlift.simulator.ism_steps import get_age_ms, get_now_ms
from shardlift.simulator.policy_steps import StepError
from shardlift.simulator.reindexing import count_documents
from shardlift.simulator.world import SimWorld

_DEFAULT_RETRY = {"count": 3, "backoff": "exponential", "delay": "1m"}
_TRANSITION_STEP = "attempt_transition_step"


def put_policy(world: SimWorld, name: str, policy: Body) -> None:
    """Store a policy with the plugin's defaults. The first one creates the index by which Shardlift recognizes ISM."""
    now_ms, policies = get_now_ms(world), world.surroundings.ism_policies
    body = {"description": "", "error_notification": None, **deepcopy(dict(policy))}
    body |= {"policy_id": name, "last_updated_time": now_ms, "schema_version": 21}
    for state in body["states"]:
        state["actions"] = [{"retry": _DEFAULT_RETRY, **action} for action in state["actions"]]
    templates = [{"priority": 0, "last_updated_time": now_ms, **entry} for entry in body.get("ism_template") or ()]
    seq_no = max((document.seq_no for document in policies.values()), default=-1) + 1
    policies[name] = IsmPolicyDocument(body | {"ism_template": templates or None}, seq_no)
    if ISM_CONFIG_INDEX not in world.indices:
        replicas = min(sum(node.is_data_node for node in world.nodes.values()) - 1, 1)
        world.create_index(IndexSpec(ISM_CONFIG_INDEX, primaries=1, replicas=replicas, copy_bytes=1))


def add_policy(world: SimWorld, index: str, policy: str) -> None:
    world.surroundings.ism_jobs[index] = IsmJob(world.surroundings.ism_policies[policy])


def apply_templates(world: SimWorld) -> None:
    """Give each unmanaged index the policy with the highest priority whose template is older than the index."""
    surroundings = world.surroundings
    for index in world.indices.values() if surroundings.ism_policies else ():
        is_hidden = index.name.startswith(".") or index.settings.get("index.hidden") == "true"
        is_exempt = all(index.settings.get(key) == "false" for key in ISM_OFF)
        if index.name in surroundings.ism_jobs or is_exempt or (is_hidden and not index.data_stream):
            continue
        matches = [
            (template["priority"], name)
            for name, document in surroundings.ism_policies.items()
            for template in document.body["ism_template"] or ()
            if template["last_updated_time"] < int(index.settings.get("index.creation_date", 0))
            if any(fnmatchcase(index.data_stream or index.name, pattern) for pattern in template["index_patterns"])
        ]
        if matches:
            add_policy(world, index.name, max(matches)[1])


def run_jobs(world: SimWorld) -> None:
    apply_templates(world)
    if len({node.release for node in world.nodes.values() if node.up}) == 1:
        for name, job in list(world.surroundings.ism_jobs.items()):
            if name in world.indices and not (job.has_failed or job.is_completed) and _has_started(world, name):
                _run_job(world, world.indices[name], job)


def _has_started(world: SimWorld, index: str) -> bool:
    return (primary := world.find_primary((index, 0))) is not None and primary.is_active


def retry_job(job: IsmJob) -> None:
    """Simulate `POST _plugins/_ism/retry`. The action's timeout starts anew."""
    job.has_failed, job.retries, job.action_ms, job.step_status = False, 0, None, "starting"


def _run_job(world: SimWorld, index: SimIndex, job: IsmJob) -> None:
    now_ms = get_now_ms(world)
    if not job.state:
        job.state, job.state_ms = job.first_state or job.policy.body["default_state"], now_ms
        job.message = f"Successfully initialized policy: {job.policy.body['policy_id']}"
        return
    action = _select_step(job, now_ms)
    if job.action_ms is None:
        job.action_ms, world.surroundings.step_times_s[index.name] = now_ms, world.now_s
    retry = action.get("retry", {"count": 0})
    if "timeout" in action and now_ms - job.action_ms > parse_ms(action["timeout"]):
        job.has_failed, job.step_status, job.message = True, "timed_out", "Action timed out"
        return
    if job.retries and now_ms < job.retry_ms + _get_backoff_ms(retry, job.retries):
        return
    try:
        if job.action == TRANSITION:
            is_complete = _try_transitions(world, index, job)
        else:
            is_complete = ism_steps.get_steps(job.action)[job.step](world, index, action[job.action])
    except StepError as error:
        job.step_status, job.message = "failed", str(error)
        job.has_failed = job.retries >= retry["count"]
        job.retries, job.retry_ms = (job.retries, job.retry_ms) if job.has_failed else (job.retries + 1, now_ms)
        return
    job.step_status, job.message = (
        "completed" if is_complete else "condition_not_met",
        f"{job.step} [index={index.name}]",
    )
    if is_complete and job.action != TRANSITION and job.step == [*ism_steps.get_steps(job.action)][-1]:
        world.surroundings.actions.append((index.name, job.state, job.action))


def _get_backoff_ms(retry: Body, retries: int) -> int:
    factor = {"exponential": 1 << (retries - 1), "linear": retries}.get(retry.get("backoff", ""), 1)
    return factor * parse_ms(retry.get("delay", "1m"))


def _select_step(job: IsmJob, now_ms: int) -> IsmBody:
    """Move on from a completed step or transition. Return the current action, which is empty for the transitions."""
    if job.transition_to:
        job.state, job.state_ms, job.transition_to, job.action_number = job.transition_to, now_ms, "", None
    actions: list[IsmBody] = job.policy.get_state(job.state)["actions"]
    steps = [*ism_steps.get_steps(job.action)]
    is_complete = job.step_status == "completed" and job.action != TRANSITION
    if job.action_number is None or (is_complete and job.step == steps[-1]):
        number = 0 if job.action_number is None else job.action_number + 1
        job.action_number, job.action_ms, job.retries = number if number < len(actions) else -1, None, 0
        names = (key for action in actions[number:] for key in action if key not in {"retry", "timeout"})
        job.action = next(names, TRANSITION)
        job.step = _TRANSITION_STEP if job.action == TRANSITION else next(iter(ism_steps.get_steps(job.action)))
    elif is_complete:
        job.step = steps[steps.index(job.step) + 1]
    return {} if job.action == TRANSITION else actions[job.action_number]


def _try_transitions(world: SimWorld, index: SimIndex, job: IsmJob) -> bool:
    transitions = job.policy.get_state(job.state)["transitions"]
    if index.rolled_over_ms is None and any("min_rollover_age" in entry.get("conditions", ()) for entry in transitions):
        raise StepError(
            "Failed to transition index as min_rollover_age condition was used, but the index has never been rolled "
            f"over [index={index.name}]"
        )
    met = (entry["state_name"] for entry in transitions if _is_met(world, index, job, entry.get("conditions", {})))
    job.transition_to, job.is_completed = next(met, ""), not transitions
    return bool(job.transition_to) or job.is_completed


def _is_met(world: SimWorld, index: SimIndex, job: IsmJob, conditions: Body) -> bool:
    """Evaluate a transition, which has at most one condition. A size or a cron expression is never met."""
    ages_ms = {
        "min_index_age": get_age_ms(world, index),
        "min_rollover_age": get_now_ms(world) - (index.rolled_over_ms or 0),
        "min_state_age": get_now_ms(world) - job.state_ms,
    }
    if "min_doc_count" in conditions:
        return bool(count_documents(world, index.name) >= conditions["min_doc_count"])
    return all(name in ages_ms and ages_ms[name] >= parse_ms(value) for name, value in conditions.items())
