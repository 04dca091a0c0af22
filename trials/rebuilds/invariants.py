"""Invariants of index rebuilds. They follow the documents of each old index, whichever index holds them."""

from dataclasses import dataclass
from pathlib import Path

from shardlift.model import WRITE_BLOCK
from shardlift.model.cluster_objects import ILM_POLICY
from shardlift.model.lifecycle import ISM_CONFIG_INDEX
from shardlift.model.rebuilt_names import get_original_name, is_rebuilt_name
from shardlift.simulator.entities import SimIndex
from shardlift.simulator.ism_steps import get_age_ms
from shardlift.simulator.reindexing import count_documents
from shardlift.simulator.world import SimWorld
from trials.invariants import Invariants
from trials.process import SimulatedProcess
from trials.rebuilds.cluster import DAY_S, RETENTION_DAYS
from trials.rebuilds.scenario import TIGHT_DISK, IndexKind, RebuildScenario
from trials.scenario import has_delays, has_ism
from trials.virtual_time import VirtualClock

_DELETIONS = frozenset({"replace_index", "delete_index"})
# The time between the last check of a copy and the deletion of its original. No engine can do both atomically.
_RACE_WINDOW_S = 0.5
_FLOOD_STAGE = 0.95
_DISK_REACTION_S = 5.0  # for two samples


@dataclass(slots=True)
class _Data:
    """The documents of one old index.

    `start_ms`: when the retention period began, or None if there is none or the index has yet to roll over.
    `sent_s`: when Shardlift last sent a request that deletes the original.
    `damaged_s`: when a fault last damaged its copy.
    `actions`: what the policy had done to the original when Shardlift read its state for the copy.
    """

    kind: IndexKind
    original: SimIndex
    policy: str | None
    start_ms: int | None
    documents: int = 0
    sent_s: float = -1e9
    damaged_s: float = -2e9
    is_gone: bool = False
    actions: frozenset[tuple[str, str]] = frozenset()


class RebuildInvariants(Invariants):
    """The invariant checker for index rebuilds."""

    def __init__(self, scenario: RebuildScenario, world: SimWorld, clock: VirtualClock, database: Path) -> None:
        super().__init__(world, clock, database, str(scenario.images[0].version))
        self._version = scenario.images[0].version
        self._is_ism = has_ism(scenario.seed)
        self._is_watching_disks = scenario.has_only_faults(TIGHT_DISK, "snapshot")
        self._may_lose_block = has_delays(scenario.seed)  # someone on call lifts it
        self._templates = set(world.surroundings.templates)
        self._known_action_count = 0
        self._data = {}
        for kind, spec in zip(scenario.kinds, scenario.indices, strict=True):
            index = world.indices[spec.name]
            policy = self._find_policy(index)
            start_ms = int(index.settings["index.creation_date"]) if policy not in {None, "rollover"} else None
            self._data[spec.name] = _Data(kind, index, policy, start_ms)
        self.check_indices()

    def _find_policy(self, index: SimIndex) -> str | None:
        job = self.world.surroundings.ism_jobs.get(index.name)
        return index.settings.get(ILM_POLICY) if job is None else str(job.policy.body["policy_id"])

    def list_unused_copies(self) -> list[SimIndex]:
        """Return the copies whose originals still exist."""
        indices = self.world.indices
        return [
            index for name, index in indices.items() if is_rebuilt_name(name) and get_original_name(name) in indices
        ]

    def record_damage(self, copy: SimIndex) -> None:
        for name, data in self._data.items():
            if copy in self._list_holders(name):
                data.damaged_s = self.clock.elapsed_s()

    def _list_holders(self, name: str) -> list[SimIndex]:
        return [index for index in self.world.indices.values() if index.name.endswith(name.removeprefix("."))]

    # Checks before and after each side effect, and after each event

    def check_side_effect(self, process: SimulatedProcess, call: str, where: str) -> None:
        super().check_side_effect(process, call, where)
        self.check_indices()
        subject = where.partition(" ")[0]
        for name, data in self._data.items():
            if not subject.endswith(name.removeprefix(".")):
                continue
            if call in _DELETIONS:
                data.sent_s = self.clock.elapsed_s()
            if call == "create_index":
                data.actions = frozenset(self._list_actions(get_original_name(subject), self._known_action_count))

    def record_read(self, call: str) -> None:
        if call == ("ism_explain" if self._is_ism else "objects"):
            self._known_action_count = len(self.world.surroundings.actions)

    def record_side_effect(self, call: str, where: str) -> None:
        super().record_side_effect(call, where)
        self.check_indices()

    def handle_event(self, line: str) -> None:
        super().handle_event(line)
        self.check_indices()

    def check_indices(self) -> None:
        for name, data in self._data.items():
            if not data.is_gone:
                self._check_documents(name, data)
        for index in self.list_unused_copies():
            if self._find_policy(index):
                self.report_violation(f"{index.name} has a policy before its original is deleted")
        for node in self.world.nodes.values():
            if self._is_watching_disks and self.world.get_used_bytes(node) >= _FLOOD_STAGE * node.disk_bytes:
                self._is_watching_disks = False
                if self.clock.elapsed_s() - self.fault_at_s > _DISK_REACTION_S:
                    self.report_violation(f"a copy has brought {node.name} to the flood stage")

    def check_copy_is_resolved(self, copy: SimIndex) -> None:
        """Check that a copy on a full disk has been swapped in or deleted. A backing index may wait for an operator."""
        if copy in self.list_unused_copies() and copy.data_stream is None:
            self.report_violation(f"{copy.name} still takes up space on a full disk")

    def _check_documents(self, name: str, data: _Data) -> None:
        """Check that some index has all documents, unless their retention period has ended."""
        world, holders = self.world, self._list_holders(name)
        if data.policy and data.start_ms is None:
            times_ms = (index.rolled_over_ms for index in (data.original, *holders))
            data.start_ms = next(filter(None, times_ms), None)
        counts = [
            count_documents(world, index.name)
            for index in holders
            if all(world.find_primary((index.name, shard)) for shard in range(index.primaries))
        ]
        before, data.documents = data.documents, max(counts, default=0)
        if data.documents >= before:
            return
        data.is_gone = True
        is_expired = data.start_ms is not None and self._get_age_days(data) >= RETENTION_DAYS
        is_undetectable = holders and data.damaged_s > data.sent_s - _RACE_WINDOW_S
        if not (is_expired or is_undetectable):
            how = "has" if holders else "was deleted before the end of its retention period, and has"
            self.report_violation(f"{name} had {before} documents; it {how} {data.documents}")

    def _get_age_days(self, data: _Data) -> float:
        return (self.world.to_wall_time_ms(self.world.now_s) - (data.start_ms or 0)) / 1000 / DAY_S

    def _list_actions(self, index: str, limit: int | None = None) -> list[tuple[str, str]]:
        """Return what ILM has done to the index, among the first `limit` of all its actions."""
        return [(phase, action) for name, phase, action in self.world.surroundings.actions[:limit] if name == index]

    # Final checks

    def check_final_indices(self, refused: set[str]) -> None:
        """Check that each index that was not refused is rebuilt, and that nothing of Shardlift's remains."""
        self.check_indices()
        self._check_settings_restored()
        for name, data in self._data.items():
            if data.is_gone:
                continue
            index, *others = self._list_holders(name)
            if others:
                self.report_violation(f"{index.name} and {others[0].name} both remain")
            if index.created_on != self._version and index.name not in refused:
                self.report_violation(f"{index.name} was neither rebuilt nor refused")
            if "shardlift" in f"{index.mappings} {index.settings}" or index.mappings.get("dynamic"):
                self.report_violation(f"{index.name} has {index.mappings} and {index.settings}")
            if self._is_ism and self._find_policy(index) != data.policy:
                self.report_violation(
                    f"{index.name} has the policy {self._find_policy(index)} instead of {data.policy}"
                )
            needs_block = data.kind is IndexKind.BLOCKED
            is_optional = data.kind is IndexKind.SHRINKING or (needs_block and self._may_lose_block)
            if (WRITE_BLOCK in index.settings) != needs_block and not is_optional:
                self.report_violation(f"{index.name} has the wrong write block: {index.settings.get(WRITE_BLOCK)}")
        if leftovers := self.world.surroundings.templates.keys() - self._templates:
            self.report_violation(f"templates are left: {sorted(leftovers)}")

    def _is_overdue(self, holder: SimIndex, data: _Data) -> bool:
        """ISM counts the age of a copy from its creation, and takes days for its steps at the trial's pace."""
        if not self._is_ism:
            return self._get_age_days(data) > RETENTION_DAYS + 2
        job = self.world.surroundings.ism_jobs.get(holder.name)
        is_stuck = job is not None and job.action == "shrink"  # no shard moves during these days
        age_days = min(self._get_age_days(data), get_age_ms(self.world, holder) / 1000 / DAY_S)
        return age_days > RETENTION_DAYS + 4 and not is_stuck

    def _list_repeated_actions(self, copy: str, data: _Data) -> list[tuple[str, str]]:
        """With ISM, a copy may repeat the harmless actions of the state in which it continues."""
        actions = self._list_actions(copy)
        repeated = data.actions.intersection(actions)
        if self._is_ism:
            return sorted(entry for entry in repeated if entry[0] != actions[0][0] or entry[1] == "shrink")
        return sorted(repeated)

    def check_later_day(self) -> None:
        """Check that policies and series continue as if nothing had been rebuilt."""
        self.check_indices()
        for name, data in self._data.items():
            holders = self._list_holders(name)
            if holders and not data.is_gone and data.start_ms and self._is_overdue(holders[0], data):
                self.report_violation(f"{holders[0].name} has outlived its retention period")
            for index in filter(lambda index: is_rebuilt_name(index.name), holders):
                if repeated := self._list_repeated_actions(index.name, data):
                    self.report_violation(f"{index.name} repeats {repeated}")
                if (job := self.world.surroundings.ism_jobs.get(index.name)) and job.step_status == "failed":
                    self.report_violation(f"the policy of {index.name} fails: {job.message}")
        held = [index for name in self._data for index in self._list_holders(name)]
        for index in self.world.indices.values():
            is_series = index.name != ISM_CONFIG_INDEX and not index.name.endswith(".shrunk")
            if is_series and index not in held and index.used and index.mappings != {"dynamic": "true"}:
                self.report_violation(f"{index.name} has missed the template of its series")
