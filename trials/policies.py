"""A series of log indices whose lifecycle policy keeps working, for trials of every kind, and its invariants."""

import random
import re
from collections.abc import Callable, Sequence

from shardlift.model import EngineKind, IndexBody, StepStatus, Strategy, Task
from shardlift.model.cluster_objects import ILM_POLICY, ROLLOVER_ALIAS, Body, PolicyStep
from shardlift.model.ism import ISM_ROLLOVER_ALIAS
from shardlift.model.lifecycle import ISM_CONFIG_INDEX
from shardlift.simulator import ism, lifecycle
from shardlift.simulator.entities import MIB
from shardlift.simulator.index_creation import SHARDS, create_index, find_write_index, roll_over
from shardlift.simulator.ism_steps import ISM_PIN
from shardlift.simulator.policy_steps import ILM_PIN
from shardlift.simulator.world import SimWorld
from trials.invariants import Invariants
from trials.ism_policies import SHRINK, State, build_policy
from trials.scenario import TrialScenario, flip_coin, has_only_policy

SERIES = "events"
"""The name of the write alias and of the policy, and a part of each index name."""

POLICY_AT_WORK = re.compile(
    r"ILM (is replacing it|is still creating it|has begun to replace|has not reached its delete phase)"
    r"|ISM may still be creating it|ISM has started the action|would repeat the action shrink"
    r"|the ISM policy of \S{1,255} has been removed"
    r"|no index to rebuild for \S+$"
)
"""The reasons for which an operator must repeat a separate `reindex` request, which does not wait for a policy."""

ISM_REFUSAL = re.compile(r"would repeat the action shrink")
"""The reason for which even a path asks for an operator. It ends when the index leaves that state."""

_TIER = "box_type"
_POLL_S = 10.0
_ROLLOVER_S = (45, 120, 300)
_MERGES_S = (5.0, 20.0, 60.0)
_LONG_MERGES_S = (900.0, 2500.0, 5000.0)
_SETTLING_S = 12 * 3600 + 4 * max(_LONG_MERGES_S)  # ILM repeats a shrink that has not started after 12 hours
_PIN_REMOVAL = re.compile(
    rf'([\w-]{{0,60}}{SERIES}\S{{0,255}})/_settings \{{[^}}]{{0,255}}require\._(?:id|name)": ?null'
)
_POLICY_REMOVAL = re.compile(r"POST (?:_plugins/_ism/remove/|(?=[\w-]{1,255}/_ilm/remove, and release))([\w-]+)")
_LAST_CHECK_S = 30.0  # how old the last look at the pins may be when a node stops


def is_policy_index(name: str) -> bool:
    """Return whether the index exists only because of the policy."""
    return SERIES in name or ISM_CONFIG_INDEX.lstrip(".") in name


class LogSeries:
    """Runs the policy, writes its steps to the transcript, and checks that Shardlift leaves it working.

    The first indices are in the middle of their policy when the request arrives. `get_invariants` returns the trial's
    checker, which a subclass of the trial may still replace.
    """

    def __init__(self, world: SimWorld, scenario: TrialScenario, get_invariants: Callable[[], Invariants]) -> None:
        self._world = world
        self._get_invariants = get_invariants
        self._is_only_disturbance = has_only_policy(scenario.seed)
        self._rng = rng = random.Random(scenario.seed ^ 0x11FE)  # noqa: S311  (seeded for reproducibility)
        self._is_ism = next(iter(world.nodes.values())).engine is EngineKind.OPENSEARCH
        self._pin = ISM_PIN if self._is_ism else ILM_PIN
        self._logged: dict[str, PolicyStep | None] = {}
        self._pinned_s: dict[str, float] = {}
        self._late_pins: set[str] = set()
        self._complete_s = 0.0
        data_nodes = [node.name for node in world.nodes.values() if node.is_data_node]
        has_tiers = self._assign_tiers(data_nodes, scenario.strategy)
        settings: dict[str, object] = {
            SHARDS: rng.choice((2, 3)),
            "index.number_of_replicas": min(len(data_nodes) - 1, 1),
        }
        settings |= {f"index.routing.allocation.exclude.{_TIER}": "warm"} if has_tiers else {}
        settings |= {ISM_ROLLOVER_ALIAS: SERIES} if self._is_ism else {ILM_POLICY: SERIES, ROLLOVER_ALIAS: SERIES}
        surroundings = world.surroundings
        template = {"settings": settings, "mappings": {"dynamic": "true"}}
        surroundings.templates[SERIES] = {"index_patterns": [f"{SERIES}-*"], "priority": 1, "template": template}
        surroundings.rollover_bytes = rng.choice((1, 20, 100)) * MIB
        surroundings.merge_durations_s = rng.choices(_MERGES_S, k=20)
        if flip_coin(rng, 0.4):
            surroundings.merge_durations_s[rng.randrange(3)] = rng.choice(_LONG_MERGES_S)
        self._phases = self._generate_phases(has_tiers=has_tiers)

    def _assign_tiers(self, names: list[str], strategy: Strategy) -> bool:
        """Divide the nodes into two tiers that are large enough for the strategy. In a small cluster, they overlap."""
        outside = min(len(names) - (2 if strategy is Strategy.IN_PLACE else 3), len(names) // 2)
        for at in range(outside):
            self._world.attributes[names[at]] = {_TIER: "hot"}
            self._world.attributes[names[-1 - at]] = {_TIER: "warm"}
        return outside > 0

    def _generate_phases(self, *, has_tiers: bool) -> Body:
        rng = self._rng
        warm: dict[str, Body] = {"forcemerge": {"max_num_segments": 1}}
        warm |= {"allocate": {"exclude": {_TIER: "hot"}}} if has_tiers else {}
        warm |= {"shrink": {"number_of_shards": 1}} if flip_coin(rng, 0.75) else {}
        return {
            "hot": {"actions": {"rollover": {"max_age": f"{rng.choice(_ROLLOVER_S)}s"}}},
            "warm": {"min_age": f"{rng.randint(0, 30)}s", "actions": warm},
            "delete": {"min_age": f"{rng.randint(60, 120)}s", "actions": {"delete": {}}},
        }

    async def start(self) -> None:
        """Create three indices, and let the policy work on the two older ones for a while."""
        world = self._world
        surroundings = world.surroundings
        durations = ", ".join(f"{seconds:.0f}" for seconds in surroundings.merge_durations_s[:3])
        self._get_invariants().log_event(f"policy: {self._phases}; merges take {durations} s; {world.attributes}")
        if self._is_ism:
            self._put_ism_policies()
            await world.clock.sleep(1)  # a template applies only to later indices
        else:
            surroundings.policies[SERIES] = self._phases
        first = create_index(world, IndexBody(f"{SERIES}-000001"))
        first.aliases[SERIES], first.used = {"is_write_index": True}, True
        lifecycle.start_polling(world, _POLL_S)
        world.after_event = self._advance_policy
        for _ in range(2):
            await world.clock.sleep(self._rng.uniform(2, 80 if self._is_ism else 20))
            world.advance()
            if (index := find_write_index(world, SERIES)) is not None:
                index.copy_bytes = surroundings.rollover_bytes
                roll_over(world, SERIES)
        await world.clock.sleep(self._rng.uniform(2, 30))

    def _put_ism_policies(self) -> None:
        """Translate the phases. A shrunk index has a policy of its own."""
        hot, warm, delete = self._phases.values()
        equivalents: dict[str, Body] = {"allocate": {"allocation": warm["actions"].get("allocate")}, "shrink": SHRINK}
        actions = [action for name, action in equivalents.items() if name in warm["actions"]]
        merge: State = ([{"force_merge": {"max_num_segments": 1}}], {"min_state_age": delete["min_age"]})
        rollover = [{"rollover": {"min_index_age": hot["actions"]["rollover"]["max_age"]}}]
        states: dict[str, State] = {
            "hot": (rollover, {}),
            "warm": (actions, {"min_state_age": warm["min_age"]}),
            "merged": merge,
        }
        ism.put_policy(self._world, SERIES, build_policy(states, f"{SERIES}-*"))
        ism.put_policy(self._world, "shrunk", build_policy({"merged": merge}, f"shrunk-{SERIES}-*"))

    def end_rollovers(self) -> None:
        self._phases["hot"]["actions"]["rollover"]["max_age"] = "999d"
        if self._is_ism:  # also in the version that the indices have
            hot = self._world.surroundings.ism_policies[SERIES].get_state("hot")
            hot["actions"][0]["rollover"]["min_index_age"] = "999d"

    def _find_step(self, name: str) -> PolicyStep | None:
        job = self._world.surroundings.ism_jobs.get(name)
        if job is None:
            return self._world.surroundings.steps.get(name)
        return PolicyStep(job.state, job.action, "ERROR" if job.has_failed else job.step)

    def _advance_policy(self) -> None:
        world = self._world
        lifecycle.run_policies(world)
        if config := world.indices.get(ISM_CONFIG_INDEX):  # the simulator cannot rebuild a system index
            config.created_on = min(node.version for node in world.nodes.values())
        self._track_late_pins()
        steps = {name: self._find_step(name) for name in world.indices if SERIES in name}
        if steps == self._logged:
            return
        invariants = self._get_invariants()
        for name, step in steps.items():
            invariants.created.setdefault(name, world.now_s)
            if step is not None and step != self._logged.get(name):
                pins = [value for key, value in world.indices[name].settings.items() if ".require." in key]
                invariants.log_event(" ".join(("policy:", name, step.phase, step.action, step.name, *pins)))
        self._logged = steps

    def _track_late_pins(self) -> None:
        """Record the indices that were pinned too late for a wait: as a node stopped, or a spare node started."""
        world = self._world
        pinned = [name for name, index in world.indices.items() if self._pin in index.settings]
        self._pinned_s = {name: self._pinned_s.get(name, world.now_s) for name in pinned}
        is_running = not self._is_ism or len({node.release for node in world.nodes.values()}) == 1
        if is_running and all(node.up for node in world.nodes.values()):
            self._complete_s = world.now_s
        else:
            late = {name for name in pinned if self._pinned_s[name] >= self._complete_s - _LAST_CHECK_S}
            for name in sorted(late - self._late_pins) if self._is_ism else ():
                self._get_invariants().log_event(f"FAULT ISM has pinned {name} too late for a wait")
            self._late_pins |= late

    def is_unavoidable(self, task: Task | None) -> bool:
        """Return whether the task has failed at a late pin, and advises releasing it."""
        reasons = (row.desc for row in task.steps if row.status is StepStatus.FAILED) if task else ()
        return any(name in self._late_pins for reason in reasons for name in _POLICY_REMOVAL.findall(reason))

    def follow_advice(self, text: str) -> list[str]:
        """Release the late pins that the text names. Only ISM gets its index back. Returns their indices."""
        world = self._world
        names = [name for name in _POLICY_REMOVAL.findall(text) if name in self._late_pins and name in world.indices]
        if ISM_REFUSAL.search(text):  # a shrink that has its result ends by itself
            names = [name for name in {*names} & {*self._pinned_s} if f"shrunk-{name}" not in world.indices]
        for name in sorted({*names}):
            self._get_invariants().log_event(f"a person releases {name}, as advised")
            world.surroundings.steps.pop(name, None)
            if self._is_ism:
                ism.add_policy(world, name, "shrunk" if name.startswith("shrunk-") else SERIES)
            world.indices[name].settings.pop(ILM_POLICY, None)
            world.put_index_setting(name, self._pin, None)
        return names

    # Invariants

    def check_refusal(self, reason: str) -> None:
        """Check why a request was refused. Other properties of the cluster may cause that."""
        self.check_advice(reason)
        if self.follow_advice(reason) or ISM_REFUSAL.search(reason):
            return
        if self._is_only_disturbance and (SERIES in reason or "forcemerge" in reason):
            self._get_invariants().report_violation(f"the policy makes Shardlift refuse a request: {reason}")

    def handle_failed_task(self, task: Task) -> bool:
        """Check and follow the remedy. Returns whether a late pin has made the failure unavoidable."""
        reason = "; ".join(row.desc for row in task.steps if row.status is StepStatus.FAILED)
        self._get_invariants().log_event(f"the reason: {reason}")
        self.check_advice(reason)
        return bool(self.follow_advice(reason))

    def check_advice(self, text: str) -> None:
        """Check that no advice removes a pin, unless it detaches the policy first."""
        if any(pin[1] not in _POLICY_REMOVAL.findall(text[: pin.start()]) for pin in _PIN_REMOVAL.finditer(text)):
            self._get_invariants().report_violation(f"Shardlift advises removing the policy's pin: {text}")

    async def check_completion(self, tasks: Sequence[Task]) -> None:
        """End the rollovers, and check that the policy deletes every other index. Only a late pin may need help.

        That requires all nodes, and only one version.
        """
        world = self._world
        world.advance()
        if not all(node.up for node in world.nodes.values()) or len({n.release for n in world.nodes.values()}) > 1:
            return
        self.follow_advice(" ".join(task.fail_message or "" for task in tasks))
        world.set_write_interval(0)
        self.end_rollovers()
        until_s = world.now_s + _SETTLING_S
        while (unfinished := self._list_unfinished()) and world.now_s < until_s:
            await world.clock.sleep(10 * _POLL_S)
            world.advance()
        jobs = world.surroundings.ism_jobs.items()
        failed_steps = world.surroundings.failed_steps | {name: job.message for name, job in jobs if job.has_failed}
        if failed := [f"{name} ({step})" for name, step in failed_steps.items() if SERIES in name]:
            self._get_invariants().report_violation(f"the policy is in the error step: {', '.join(failed)}")
        elif unfinished:
            self._get_invariants().report_violation(f"the policy is stuck: {', '.join(unfinished)}")

    def _list_unfinished(self) -> list[str]:
        """Describe the indices that the policy has yet to delete.

        ISM waits in vain for a merge that was interrupted, which a limited wait cannot always prevent.
        """
        world = self._world
        write_index = find_write_index(world, SERIES)
        merges = world.surroundings.merges.values()
        exempt = {merge.index for merge in merges if self._is_ism and any(part.is_lost for part in merge.parts)}
        return [
            f"{name} ({step.name})"
            for name, index in world.indices.items()
            if SERIES in name and name not in exempt and index is not write_index and (step := self._find_step(name))
        ]
