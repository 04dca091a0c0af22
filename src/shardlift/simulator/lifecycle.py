"""Simulated lifecycle policies: Elasticsearch's ILM. It also runs SLM, and at each poll OpenSearch's ISM.

ILM advances after each change and at each poll. An `allocate`, `shrink` or `forcemerge` with parameters takes the steps
of `policy_steps`. Any other action is one step, of which only `rollover`, `shrink`, `readonly`, `wait_for_snapshot` and
`delete` have an effect. A rollover has only the condition `max_age`. An index keeps its state without its policy.

Sources: Elasticsearch's `IndexLifecycleRunner` and `IndexLifecycleTransition`.
"""

from collections.abc import Mapping
from dataclasses import replace

from shardlift.model import WRITE_BLOCK
from shardlift.model.cluster_objects import (
    ILM_POLICY,
    INDEXING_COMPLETE,
    ORIGINATION_DATE,
    ROLLOVER_ALIAS,
    Body,
    PolicyStep,
)
from shardlift.model.lifecycle import parse_ms
from shardlift.simulator import ism, policy_steps, slm
from shardlift.simulator.entities import RESIZE_SOURCE, IndexSpec, SimIndex, SlmRuns, StepDetails
from shardlift.simulator.index_creation import find_write_index, make_refusal, roll_over
from shardlift.simulator.policy_steps import Step, StepError, is_in_snapshot
from shardlift.simulator.reindexing import copy_documents
from shardlift.simulator.snapshots import get_stored_snapshots
from shardlift.simulator.world import SimWorld

_FIRST_MAJOR_WITH_RETRIES = 7
_PHASES = ("hot", "warm", "cold", "frozen", "delete")
_ACTIONS = ("set_priority", "rollover", "readonly", "allocate", "shrink", "forcemerge", "wait_for_snapshot", "delete")
_POLLED_STEPS = {"rollover": "check-rollover-ready", "wait_for_snapshot": "wait-for-snapshot"}
_END = "complete"
_FAILED = "ERROR"
_INVALID = "illegal_argument_exception"
_START = PolicyStep("new", _END, _END)


def start_polling(world: SimWorld, interval_s: float) -> None:
    """Poll as `indices.lifecycle.poll_interval` does."""

    def poll() -> str:
        world.schedule_callback(interval_s, poll)
        done = len(world.surroundings.actions)
        run_policies(world, is_poll=True)
        return "; ".join(f"policy: {' '.join(action)}" for action in world.surroundings.actions[done:])

    world.schedule_callback(interval_s, poll)


def follow_events(world: SimWorld) -> None:
    """Let ILM also advance after each event, such as the start of a shard copy."""
    world.after_event = lambda: run_policies(world)


def run_policies(world: SimWorld, *, is_poll: bool = False) -> None:
    """Advance each index as far as its policy allows.

    Only a poll checks a rollover or a snapshot, or moves an index back to its failed step. If such a check keeps
    failing, the index therefore alternates between that step and the error step, one poll each.
    """
    surroundings = world.surroundings
    has_master = world.elected is not None and world.nodes[world.elected].is_active_member
    if not has_master or world.recovers_at_s is not None:
        return
    with world.hold_events():
        slm.run_policies(world)
        if surroundings.is_ilm_stopped or not (surroundings.policies or surroundings.ism_policies):
            return
        if is_poll:
            ism.run_jobs(world)
        for index in list(world.indices.values()) if surroundings.policies else ():
            if is_poll:
                _advance(world, index, is_poll=True)
            while index.name in world.indices and _advance(world, index, is_poll=False):
                pass


def pin_for_shrink(world: SimWorld, name: str, node: str) -> None:
    """Give an index a policy that shrinks it, and that has just pinned it to the node. A poll continues from there."""
    index, surroundings = world.indices[name], world.surroundings
    surroundings.policies["shrink"] = {"warm": {"actions": {"shrink": {"number_of_shards": 1}}}}
    index.settings[ILM_POLICY] = "shrink"
    _put_step(world, index, PolicyStep("warm", "shrink", policy_steps.ILM_PINNED_STEP, _now_ms(world)))
    policy_steps.pin_index(world, index, node)


def fail_step(world: SimWorld, name: str, error: StepError | None = None) -> None:
    """Move an index that has started its policy to the error step."""
    surroundings, info = world.surroundings, (error or StepError("the step has failed")).info
    step = surroundings.steps[name]
    surroundings.failed_steps.setdefault(name, step.name)
    surroundings.steps[name] = replace(step, name=_FAILED)
    surroundings.step_details[name] = replace(_get_details(world, name), step_ms=_now_ms(world), error=info)


def retry_step(world: SimWorld, name: str, *, is_automatic: bool = False) -> None:
    """Simulate `POST {name}/_ilm/retry`, or ILM's own retry. Raises EngineError."""
    surroundings, failed = world.surroundings, _get_details(world, name)
    if name not in surroundings.failed_steps:
        raise make_refusal(_INVALID, f"cannot retry an action for an index [{name}] that has not encountered an error")
    _put_step(world, world.indices[name], replace(surroundings.steps[name], name=surroundings.failed_steps[name]))
    surroundings.step_details[name] = replace(failed, step_ms=_now_ms(world), retries=failed.retries + is_automatic)


def move_to_step(
    world: SimWorld, index: SimIndex, current: PolicyStep, phase: str, action: str, *, name: str = ""
) -> None:
    """Simulate `POST _ilm/move`. Without a name, the index moves to the action's first step. Raises EngineError."""
    step = world.surroundings.steps.get(index.name)
    if step is None or replace(step, start_ms=None) != replace(current, start_ms=None):
        raise make_refusal(_INVALID, f"index [{index.name}] is not on current step [{current}]")
    phases, names = _get_phases(world, index), _list_step_names(world, index, phase, action)
    if not phases or (phase, action) not in _list_positions(phases) or name not in {"", *names}:
        raise make_refusal(_INVALID, f"step [{phase}/{action}] does not exist")
    _put_step(world, index, PolicyStep(phase, action, name or names[0], step.start_ms))


def _get_details(world: SimWorld, name: str) -> StepDetails:
    return world.surroundings.step_details.get(name) or StepDetails()


def _put_step(world: SimWorld, index: SimIndex, step: PolicyStep) -> None:
    surroundings, now_ms = world.surroundings, _now_ms(world)
    is_same_action = surroundings.steps.get(index.name, _START).action == step.action
    action_ms = _get_details(world, index.name).action_ms if is_same_action else now_ms
    surroundings.steps[index.name], surroundings.step_times_s[index.name] = step, world.now_s
    surroundings.step_details[index.name] = StepDetails(action_ms, now_ms)
    surroundings.failed_steps.pop(index.name, None)


def _start_action(world: SimWorld, index: SimIndex, phase: str, action: str) -> None:
    name = _list_step_names(world, index, phase, action)[0]
    _put_step(world, index, PolicyStep(phase, action, name, world.surroundings.steps[index.name].start_ms))


def _list_step_names(world: SimWorld, index: SimIndex, phase: str, action: str) -> list[str]:
    return list(_get_steps(world, index, phase, action)) or [_POLLED_STEPS.get(action, action)]


def _get_steps(world: SimWorld, index: SimIndex, phase: str, action: str) -> Mapping[str, Step]:
    parameters = _get_phases(world, index).get(phase, {}).get("actions", {}).get(action)
    if not parameters or parameters.get("number_of_shards") == index.primaries:
        return {}
    return policy_steps.get_steps(action)


def _get_phases(world: SimWorld, index: SimIndex) -> Body:
    return world.surroundings.policies.get(index.settings.get(ILM_POLICY, ""), {})


def _list_positions(phases: Body) -> list[tuple[str, str]]:
    actions = (
        (phase, action)
        for phase in _PHASES
        if phase in phases
        for action in (*_ACTIONS, _END)
        if action == _END or action in phases[phase]["actions"]
    )
    return [("new", _END), *actions]


def _rank(phase: str, action: str) -> tuple[int, int]:
    return ("new", *_PHASES, "completed").index(phase), _ACTIONS.index(action) if action in _ACTIONS else len(_ACTIONS)


def _advance(world: SimWorld, index: SimIndex, *, is_poll: bool) -> bool:
    """Take the next step of the index's policy. Return False if it must wait."""
    steps = world.surroundings.steps
    if not (phases := _get_phases(world, index)):
        return False
    if index.name not in steps and index.settings.get(RESIZE_SOURCE) in world.indices:
        return False  # it will take over the position of its source
    step = steps.setdefault(index.name, replace(_START, start_ms=int(index.settings.get("index.creation_date", 0))))
    later = (position for position in _list_positions(phases) if _rank(*position) > _rank(step.phase, step.action))
    phase, action = next(later, ("", ""))
    if not phase or _get_details(world, index.name).idle_master == world.get_master_process():
        return False
    if step.has_failed:
        if is_poll and world.nodes[world.elected or ""].version.major >= _FIRST_MAJOR_WITH_RETRIES:
            retry_step(world, index.name, is_automatic=True)
        return False
    sequence = _get_steps(world, index, step.phase, step.action)
    try:
        if step.action == _END:
            start_ms = int(index.settings.get(ORIGINATION_DATE) or step.start_ms or 0)
            is_complete = _now_ms(world) - start_ms >= parse_ms(phases.get(phase, {}).get("min_age", "0s"))
        else:
            is_complete = _take_step(world, index, sequence, is_poll=is_poll)
    except StepError as error:
        fail_step(world, index.name, error)
        return False
    if is_complete:
        _leave_step(world, index, step, list(sequence), (phase, action))
    return is_complete


def _leave_step(
    world: SimWorld, index: SimIndex, step: PolicyStep, names: list[str], next_action: tuple[str, str]
) -> None:
    """Continue with the action's next step, or else with the next action, unless the index has been deleted."""
    current = world.surroundings.steps.get(index.name)
    if current is not None and current.name in names[:-1]:
        _put_step(world, index, replace(current, name=names[names.index(current.name) + 1]))
        return
    if step.action != _END:
        world.surroundings.actions.append((index.name, step.phase, step.action))
    if current is not None:
        _start_action(world, index, *next_action)


def _take_step(world: SimWorld, index: SimIndex, sequence: Mapping[str, Step], *, is_poll: bool) -> bool:
    """Run the index's current step, and return whether it is complete. Raises StepError."""
    step = world.surroundings.steps[index.name]
    parameters = _get_phases(world, index).get(step.phase, {}).get("actions", {}).get(step.action)
    if parameters is None:  # the policy has changed; the engine would still complete the action
        return True
    if sequence:
        return sequence[step.name](world, index, parameters)
    return _perform(world, index, step.action, parameters, is_poll=is_poll)


def _perform(world: SimWorld, index: SimIndex, action: str, parameters: Body, *, is_poll: bool) -> bool:
    """Perform an action, and return whether it has finished. Raises StepError."""
    if action in {"readonly", "shrink"}:
        index.settings[WRITE_BLOCK] = "true"
    match action:
        case "rollover":
            return is_poll and _roll_over(world, index)
        case "shrink":
            return _needs_no_shrink(index, parameters) or (is_poll and _shrink(world, index))
        case "wait_for_snapshot":
            return is_poll and _has_later_snapshot(world, index, parameters["policy"])
        case "delete":
            return _delete(world, index)
    return True


def _has_later_snapshot(world: SimWorld, index: SimIndex, name: str) -> bool:
    """Follow `WaitForSnapshotStep`, which needs a successful run of the policy that started during the action."""
    if (policy := slm.get_policies(world).get(name)) is None:
        raise StepError(f"configured policy '{name}' not found")
    success = world.surroundings.slm_runs.get(name, SlmRuns()).last_success
    if not success or success["start_time"] < _get_details(world, index.name).action_ms:
        return False
    snapshot = get_stored_snapshots(world, policy["repository"]).get(success["snapshot_name"])
    if snapshot is None or index.name not in (snapshot.indices or ()):
        raise StepError(f"the last successful snapshot of policy '{name}' does not include index '{index.name}'")
    return True


def _needs_no_shrink(index: SimIndex, parameters: Body) -> bool:
    return index.name.startswith("shrink-") or parameters.get("number_of_shards") == index.primaries


def _roll_over(world: SimWorld, index: SimIndex) -> bool:
    """Follow `WaitForRolloverReadyStep` and `UpdateRolloverLifecycleDateStep`."""
    steps = world.surroundings.steps
    target = index.data_stream or index.settings.get(ROLLOVER_ALIAS, "")
    is_complete = index.settings.get(INDEXING_COMPLETE) == "true"
    is_write_index = find_write_index(world, target) is index
    if is_write_index and not is_complete and index.rolled_over_ms is None:
        max_age = _get_phases(world, index)["hot"]["actions"]["rollover"]["max_age"]
        if _now_ms(world) - int(index.settings.get("index.creation_date", 0)) < parse_ms(max_age):
            return False
        index.copy_bytes = max(index.copy_bytes, world.surroundings.rollover_bytes)
        roll_over(world, target)
    is_explicit = is_write_index and index.aliases.get(target, {}).get("is_write_index")
    if index.rolled_over_ms is None and (not target or not is_complete or is_explicit):
        raise StepError(f"{ROLLOVER_ALIAS} [{target}] does not point to index [{index.name}]", _INVALID)
    steps[index.name] = replace(steps[index.name], start_ms=_now_ms(world) if is_complete else index.rolled_over_ms)
    index.settings[INDEXING_COMPLETE] = "true"
    return True


def _shrink(world: SimWorld, index: SimIndex) -> bool:
    """Replace the index with one that has its name as an alias, and its ILM state. The shard count stays."""
    if is_in_snapshot(world, index):
        return False
    settings = {key: value for key, value in index.settings.items() if key != "index.creation_date"}
    world.create_index(IndexSpec(f"shrink-{index.name}", index.primaries, index.replicas, 1, settings))
    shrunk = world.indices[f"shrink-{index.name}"]
    if copy_documents(world, index, shrunk):  # it waits until the shards can be allocated
        world.delete_index(shrunk.name)
        return False
    shrunk.mappings = index.mappings
    shrunk.aliases, shrunk.data_stream = {**index.aliases, index.name: {}}, index.data_stream
    shrunk.created_by, shrunk.created_on = index.created_by, index.created_on
    world.surroundings.steps[shrunk.name] = world.surroundings.steps[index.name]
    world.delete_index(index.name)
    return True


def _delete(world: SimWorld, index: SimIndex) -> bool:
    if is_in_snapshot(world, index) or (index.data_stream and find_write_index(world, index.data_stream) is index):
        return False
    world.delete_index(index.name)
    return True


def _now_ms(world: SimWorld) -> int:
    return world.to_wall_time_ms(world.now_s)
