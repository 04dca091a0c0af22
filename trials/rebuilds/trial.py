"""A trial of index rebuilds. After they have ended, the cluster runs on until every policy has deleted its index."""

from pathlib import Path

from shardlift.background.loops import Loops
from shardlift.model import ReindexPlan
from shardlift.model.rebuilt_names import get_original_name
from shardlift.operations import OperationStatus
from shardlift.service.service import Service
from shardlift.simulator.entities import SimIndex
from shardlift.simulator.index_creation import roll_over
from shardlift.simulator.lifecycle import run_policies
from trials.faults import inject_fault
from trials.policies import POLICY_AT_WORK
from trials.rebuilds.cluster import DAY_S, RETENTION_DAYS, prepare_cluster
from trials.rebuilds.invariants import RebuildInvariants
from trials.rebuilds.scenario import (
    DELETED,
    EMPTIED,
    FULL_DISK,
    LOST_SHARD,
    TIGHT_DISK,
    IndexKind,
    RebuildScenario,
)
from trials.scenario import ScenarioFault, has_ism
from trials.triggered_faults import TriggeredFaultTrial

_TRIAL_TIMEOUT_S = 3600.0
_POLL_INTERVAL_S = 8.0
_DISK_SHARES = {TIGHT_DISK: 0.91, FULL_DISK: 0.97}
_ISM_POLLS_A_DAY = 8  # it takes one step each time
_LATER_DAYS = RETENTION_DAYS + 15


class RebuildTrial(TriggeredFaultTrial):
    """A trial in which the operator repeats `reindex`, and follows its advice, until nothing is left to rebuild."""

    scenario: RebuildScenario
    invariants: RebuildInvariants
    loops = Loops.RUNNER | Loops.SCAN

    def __init__(self, scenario: RebuildScenario, home: Path, template: Path) -> None:
        super().__init__(scenario, home, template, scenario.images, scenario.mishaps)
        prepare_cluster(self.world, scenario)
        self.invariants = RebuildInvariants(scenario, self.world, self.clock, self.path)
        self.invariants.on_violation = self.violation_event.set
        self.world.on_event = self.invariants.handle_event
        self._operation: str | None = None
        self._wants_snapshot = True
        self._running_faults = 0

    @property
    def _may_continue(self) -> bool:
        return not self.invariants.violations and self.clock.elapsed_s() < _TRIAL_TIMEOUT_S * self.time_factor

    def _handle_commit(self) -> str:
        return ""

    # Faults

    async def _apply_fault(self, fault: ScenarioFault) -> None:
        self._running_faults += 1
        if fault.kind == "abort":
            if operation := self._operation:
                await self._send_request("abort the rebuild", lambda service: service.operations.abort(operation))
        elif fault.kind in {LOST_SHARD, EMPTIED, DELETED, *_DISK_SHARES}:
            while any(process.thawed is not None for process in self.processes):  # it could not notice the fault
                await self.clock.sleep(1)
            for copy in self.invariants.list_unused_copies()[:1]:
                self.invariants.log_fault(f"{fault.kind}: {copy.name}")
                await (self._fill_disk(copy, fault) if fault.kind in _DISK_SHARES else self._damage(copy, fault.kind))
        else:
            await inject_fault(self, fault)
        self._running_faults -= 1

    async def _damage(self, copy: SimIndex, kind: str) -> None:
        self.invariants.record_damage(copy)
        if kind == LOST_SHARD:
            self.world.lose_shard(copy.name, 0)
        elif kind == EMPTIED:
            self.world.empty_index(copy.name)
        elif copy.data_stream is None:
            self.world.delete_index(copy.name)

    async def _fill_disk(self, copy: SimIndex, fault: ScenarioFault) -> None:
        """Let another program take up space on a node of the copy."""
        if (primary := self.world.find_primary((copy.name, 0))) is None or primary.node is None:
            return
        node = self.world.nodes[primary.node]
        node.filler_bytes += max(0, int(_DISK_SHARES[fault.kind] * node.disk_bytes) - self.world.get_used_bytes(node))
        await self.clock.sleep(fault.for_s)
        if fault.kind == FULL_DISK and self.scenario.has_only_faults(FULL_DISK):
            self.invariants.check_copy_is_resolved(copy)
        self.invariants.log_event(f"a person frees the disk of {node.name}")
        self.world.free_disk(node.name)

    # Simulated operator

    async def _run_scenario(self, service: Service) -> str:
        self._run_in_background(self.supervise_processes())
        plan = None
        while self._may_continue and (plan is None or plan.rebuilds or self._running_faults):
            if plan is not None and plan.rebuilds:
                await self._rebuild_indices(service)
            await self._sleep(_POLL_INTERVAL_S)
            await self._wait_for_cleanup(service)
            is_calm = not self._running_faults
            self.cluster = await service.load_cluster(self.cluster.id)  # its credentials may have been replaced
            plan = await self._send_request("plan", lambda own: own.reindexing.plan(self.cluster, self.images[1]))
            if plan is not None and (self._follow_advice(plan) or not (is_calm or plan.rebuilds)):
                plan = None
        if self.invariants.violations:
            return "broken"
        if plan is None or plan.rebuilds:
            self.invariants.report_violation("the rebuilds have not ended")
            return "RUNNING"
        self.invariants.check_final_indices({finding.subject for finding in plan.findings})
        self._pass_days()
        return "refused in part" if plan.findings else "SUCCESS"

    async def _rebuild_indices(self, service: Service) -> None:
        operation = await self._send_request(
            "rebuild", lambda own: own.reindexing.start(self.cluster, self.images[1], snapshot=self._wants_snapshot)
        )
        if operation is None:
            return
        self._operation = operation.id
        while operation.status is OperationStatus.RUNNING and self._may_continue:
            await self._sleep(_POLL_INTERVAL_S)
            operation = await service.operations.show(operation.id)
        self._operation = None
        if operation.error is not None:
            self.retries += 1
            self._handle_failure("the rebuild", operation.error.explanation)
            if self.scenario.must_succeed and not POLICY_AT_WORK.search(operation.error.explanation):
                self.invariants.report_violation(f"the rebuild fails instead of waiting: {operation.error.explanation}")
            if "it is PARTIAL" in operation.error.explanation:  # a fault has destroyed a shard of an earlier copy
                self._wants_snapshot = False
            if "put the original back" in operation.error.explanation:
                self._put_originals_back()

    def _put_originals_back(self) -> None:
        for copy in self.invariants.list_unused_copies():
            original = self.world.indices[get_original_name(copy.name)]
            if copy.data_stream is not None:
                self.invariants.log_event(f"a person puts {original.name} back")
                original.data_stream = copy.data_stream
                self.world.delete_index(copy.name)

    def _follow_advice(self, plan: ReindexPlan) -> bool:
        """Make the write indices explicit that Shardlift has refused for that reason. Return whether there were any."""
        implicit = [finding.subject for finding in plan.findings if '"is_write_index": true' in finding.remedy]
        for name in implicit if self.scenario.follows_advice else ():
            if IndexKind.IMPLICIT_SERIES in (aliases := self.world.indices[name].aliases):
                aliases[IndexKind.IMPLICIT_SERIES] = {"is_write_index": True}
        return self.scenario.follows_advice and bool(implicit)

    def _pass_days(self) -> None:
        """Let clients write, the policies run and a cron job roll its series over, once a day."""
        self.invariants.log_event(f"-- the next {_LATER_DAYS} days")
        self.world.advance()
        if self.series is not None:
            self.series.end_rollovers()
        polls = _ISM_POLLS_A_DAY if has_ism(self.scenario.seed) else 2
        for day in range(_LATER_DAYS):
            self.clock.jump_s += DAY_S
            self.world.write()
            self.invariants.check_indices()
            if IndexKind.CRON_SERIES in self.scenario.kinds and day == 1:
                roll_over(self.world, IndexKind.CRON_SERIES)
            for _ in range(polls):
                run_policies(self.world, is_poll=True)
            self.invariants.check_later_day()
            if self.invariants.violations:
                return
