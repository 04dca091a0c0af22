"""Simulated index lifecycle management (ILM), which advances after each change and at each poll.

An action is one step here. Only `rollover`, `shrink`, `readonly` and `delete` have an effect, and a rollover has only
the condition `max_age`. Sources: Elasticsearch 7.17's `IndexLifecycleRunner`, `IndexLifecycleTransition` and the steps
in `xpack.core.ilm`.
"""

from __future__ import annotations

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
from shardlift.simulator.entities import IndexSpec, SimIndex
from shardlift.simulator.index_creation import find_write_index, make_refusal, roll_over
from shardlift.simulator.reindexing import copy_documents
from shardlift.simulator.world import SimWorld

_PHASES = ("hot", "warm", "cold", "frozen", "delete")
_ACTIONS = ("set_priority", "rollover", "readonly", "allocate", "shrink", "forcemerge", "wait_for_snapshot", "delete")
_UNITS_MS = {"d": 86_400_000, "h": 3_600_000, "m": 60_000, "s": 1000}
_END = "complete"
_FAILED = "ERROR"
_START = PolicyStep("new", _END, _END)


def start_polling(world: SimWorld, interval_s: float) -> None:
    """Poll as `indices.lifecycle.poll_interval` does."""

    def poll() -> str:
        world.schedule_callback(interval_s, poll)
        done = len(world.surroundings.actions)
        run_policies(world, is_poll=True)
        return "; ".join(f"ILM: {' '.join(action)}" for action in world.surroundings.actions[done:])

    world.schedule_callback(interval_s, poll)


def run_policies(world: SimWorld, *, is_poll: bool = False) -> None:
    """Advance each index as far as its policy allows. Only a poll ends a wait for a rollover or a shrink."""
    if world.surroundings.is_ilm_stopped or not world.surroundings.policies:
        return
    for index in list(world.indices.values()):
        if is_poll:
            _advance(world, index, is_poll=True)
        while index.name in world.indices and _advance(world, index, is_poll=False):
            pass


def move_to_step(world: SimWorld, index: SimIndex, current: PolicyStep, phase: str, action: str) -> None:
    """Simulate `POST _ilm/move`."""
    step = world.surroundings.steps.get(index.name)
    if step is None or replace(step, start_ms=None) != replace(current, start_ms=None):
        raise make_refusal("illegal_argument_exception", f"index [{index.name}] is not on current step [{current}]")
    if (phase, action) not in _list_positions(_get_phases(world, index)):
        raise make_refusal("illegal_argument_exception", f"step [{phase}/{action}] does not exist")
    world.surroundings.steps[index.name] = PolicyStep(phase, action, action, step.start_ms)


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


def _advance(world: SimWorld, index: SimIndex, *, is_poll: bool) -> bool:
    """Take the next step of the index's policy. Return False if it must wait."""
    steps = world.surroundings.steps
    if not (phases := _get_phases(world, index)):
        steps.pop(index.name, None)
        return False
    step = steps.setdefault(index.name, replace(_START, start_ms=int(index.settings.get("index.creation_date", 0))))
    positions = _list_positions(phases)
    if positions[-1] == (step.phase, step.action):
        return False
    phase, action = positions[positions.index((step.phase, step.action)) + 1]
    if step.action == _END:
        start_ms = int(index.settings.get(ORIGINATION_DATE) or step.start_ms or 0)
        if _now_ms(world) - start_ms < _parse_age_ms(phases[phase].get("min_age", "0s")):
            return False
    elif not _perform(world, index, step.action, is_poll=is_poll):
        return False
    else:
        world.surroundings.actions.append((index.name, step.phase, step.action))
    if index.name in steps:
        steps[index.name] = PolicyStep(phase, action, action, steps[index.name].start_ms)
    return True


def _perform(world: SimWorld, index: SimIndex, action: str, *, is_poll: bool) -> bool:
    """Perform an action, and return whether it has finished."""
    if action in {"readonly", "shrink"}:
        index.settings[WRITE_BLOCK] = "true"
    match action:
        case "rollover":
            return is_poll and _roll_over(world, index)
        case "shrink":
            return index.name.startswith("shrink-") or (is_poll and _shrink(world, index))
        case "wait_for_snapshot":
            return bool(world.snapshots)
        case "delete":
            return _delete(world, index)
    return True


def _roll_over(world: SimWorld, index: SimIndex) -> bool:
    """Follow `WaitForRolloverReadyStep` and `UpdateRolloverLifecycleDateStep`."""
    steps = world.surroundings.steps
    target = index.data_stream or index.settings.get(ROLLOVER_ALIAS, "")
    is_complete = index.settings.get(INDEXING_COMPLETE) == "true"
    is_write_index = find_write_index(world, target) is index
    if is_write_index and not is_complete and index.rolled_over_ms is None:
        max_age = _get_phases(world, index)["hot"]["actions"]["rollover"]["max_age"]
        if _now_ms(world) - int(index.settings.get("index.creation_date", 0)) < _parse_age_ms(max_age):
            return False
        roll_over(world, target)
    is_explicit = is_write_index and index.aliases.get(target, {}).get("is_write_index")
    if index.rolled_over_ms is None and (not target or not is_complete or is_explicit):
        steps[index.name] = replace(steps[index.name], name=_FAILED)
        return False
    steps[index.name] = replace(steps[index.name], start_ms=_now_ms(world) if is_complete else index.rolled_over_ms)
    index.settings[INDEXING_COMPLETE] = "true"
    return True


def _shrink(world: SimWorld, index: SimIndex) -> bool:
    """Replace the index with one that has its name as an alias, and its ILM state. The shard count stays."""
    if _is_in_snapshot(world, index):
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
    if _is_in_snapshot(world, index) or (index.data_stream and find_write_index(world, index.data_stream) is index):
        return False
    world.delete_index(index.name)
    return True


def _is_in_snapshot(world: SimWorld, index: SimIndex) -> bool:
    return any(name == index.name for name, _ in world.snapshotting)


def _now_ms(world: SimWorld) -> int:
    return world.to_wall_time_ms(world.now_s)


def _parse_age_ms(age: str) -> int:
    return int(age[:-1]) * _UNITS_MS[age[-1]]
