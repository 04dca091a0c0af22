"""A trial in which an operator restores indices from a snapshot that is days old, and then leaves them to ISM."""

from collections.abc import Collection, Mapping
from copy import deepcopy
from pathlib import Path

from shardlift.errors import EngineError
from shardlift.model import Strategy
from shardlift.model.restore import NO_INDICES, RestoreOptions, RestoreReport
from shardlift.model.values.renaming import RenamePattern
from shardlift.service.service import Service
from shardlift.simulator import ism, snapshots
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.entities import SimIndex
from shardlift.simulator.index_creation import find_write_index
from shardlift.simulator.ism_steps import get_age_ms
from shardlift.summary.data import SummaryState
from shardlift.summary.state_loader import load_cluster_state
from shardlift.summary.summaries import summarize_cluster
from trials.ism_policies import send_ism_requests
from trials.process import KilledError
from trials.restores.cluster import DAY_S, RETENTION_DAYS, create_indices, pass_time
from trials.restores.killer import RestoreKiller
from trials.scenario import ScenarioNode, TrialScenario, flip_coin
from trials.trial import Trial

FIRST_RESTORE_SEED = 8_000_000
_FIRST_KILL_SEED = 8_001_000
_NODES = (ScenarioNode(("cluster_manager", "data", "ingest"), "zone-a", 2.0),) * 3
_SNAPSHOT = "saved"
_SETTLE_S = 60.0
_KILL_POINTS_MAX = 24


class RestoreTrial(Trial):
    """The operator restores deleted indices, overwrites existing ones, or restores under new names.

    One snapshot in five is not Shardlift's, so that the policies of its indices are unknown. From
    `_FIRST_KILL_SEED` on, the restore is killed.
    """

    def __init__(self, seed: int, home: Path, template: Path) -> None:
        super().__init__(TrialScenario(seed=seed, nodes=_NODES, indices=(), strategy=Strategy.IN_PLACE), home, template)
        self._is_own_snapshot = flip_coin(self.rng, 0.8)
        self._saved_policies: dict[str, str | None] = {}
        self._restored: dict[str, str] = {}
        self._reports: list[RestoreReport] = []

    async def _run_scenario(self, service: Service) -> str:
        world, rng = self.world, self.rng
        world.set_write_interval(0)
        await create_indices(world, rng)
        await pass_time(world, rng.uniform(0, 16))
        await self._take_snapshot(service)
        await pass_time(world, rng.choice((0, 0.3, 3, 8, 20)))
        mode = rng.choice(("deleted", "deleted", "replace", "rename"))
        if not (names := self._choose_indices(mode)):
            return "nothing to restore"
        ism.apply_templates(world)
        before = deepcopy(world.surroundings.ism_jobs)
        await self._restore(service, names, mode)
        jobs = world.surroundings.ism_jobs
        for name in before.keys() - self._restored.keys():
            if jobs.get(name) != before[name]:
                self.invariants.report_violation(f"the restore has changed the policy of {name}")
        self._check_policies()
        await self._watch_indices(service)
        return "broken" if self.invariants.violations else mode

    async def _take_snapshot(self, service: Service) -> None:
        ism.apply_templates(self.world)
        self._saved_policies = {name: self._find_policy(name) for name in self.world.indices}
        if self._is_own_snapshot:
            await service.snapshots.create(self.cluster, _SNAPSHOT)
        else:
            snapshots.start_snapshot(self.world, _SNAPSHOT, "*")
        await self.clock.sleep(_SETTLE_S)

    def _find_policy(self, index: str) -> str | None:
        job = self.world.surroundings.ism_jobs.get(index)
        return None if job is None else str(job.policy.body["policy_id"])

    def _choose_indices(self, mode: str) -> list[str]:
        """Choose some of the snapshot's indices. The simulator cannot restore an index into its data stream."""
        world = self.world
        writers = [find_write_index(world, series) for series in world.surroundings.templates]
        names = [name for name in sorted(self._saved_policies) if not name.startswith(".opendistro")]
        if mode == "deleted":
            names = [name for name in names if name not in world.indices or world.indices[name] not in writers]
        else:
            names = [name for name in names if not name.startswith(".") and (mode == "rename" or name in world.indices)]
        names = self.rng.sample(names, min(len(names), self.rng.randint(1, 6)))
        for name in names if mode == "deleted" else ():
            if name in world.indices:
                self.invariants.log_event(f"a person deletes {name}")
                world.delete_index(name)
        return names

    async def _restore(self, service: Service, names: list[str], mode: str) -> None:
        """Restore the indices. Sometimes a privilege is missing at first, and the operator completes the restore."""
        forbidden = self.world.surroundings.forbidden
        forbidden.update(self.rng.choice(((), (), (), ("ism_add",), ("ism_change_policy",), ("put_index_settings",))))
        self.invariants.log_event(f"a person restores {names}: {mode}; {self._is_own_snapshot=}; {forbidden=}")
        renaming = RenamePattern.from_template("restored-*" if mode == "rename" else "")
        options = RestoreOptions(replace=mode == "replace", confirm=self.cluster.name)
        doomed = self._build_doomed_service(service) if self.scenario.seed >= _FIRST_KILL_SEED else service
        try:
            started = await doomed.restores.start_restore(
                self.cluster, _SNAPSHOT, indices=",".join(names), renaming=renaming, options=options
            )
            self._restored = {new: old for old, new in started.plan.indices.items()}
            self._record_report(started.report)
        except KilledError as point:
            self.kills += 1
            self.invariants.log_event(f"KILLED {point}")
            await self._recover(service)
            self._restored = {new: old for old in names if (new := renaming.apply(old)) in self.world.restores}
        await self.clock.sleep(_SETTLE_S)
        if forbidden:
            forbidden.clear()
            await self._complete_restore(service)

    def _build_doomed_service(self, service: Service) -> Service:
        backend = SimBackend(self.world, self.images, RestoreKiller(self.rng, _KILL_POINTS_MAX))
        return Service(service.store.database, backend, self.settings, self.clock, "doomed")

    async def _recover(self, service: Service) -> None:
        """Check what `status` says after the kill. Then a server or the printed command completes the restore."""
        await self.clock.sleep(self.rng.choice((0, 30, 5 * 3600)))
        state = await load_cluster_state(service, self.cluster, fresh_s=0)
        status = await summarize_cluster(service, state, may_act=True, may_rebuild=True)
        is_red = not all(map(self.world.find_primary, self.world.shards))  # a person can delete a shrink's source
        if status.state is not SummaryState.NEEDS_OPERATOR and not (is_red and status.state is SummaryState.TROUBLE):
            self.invariants.report_violation(f"status needs no operator: {status.sentence}")
        printed = " ".join(step.command for step in status.steps)
        if NO_INDICES not in printed:
            self.invariants.report_violation("status does not say how to complete the restore")
        if unnamed := [name for name in self._list_closed() if name not in printed]:
            self.invariants.report_violation(f"status does not name the closed indices {unnamed}")
        if flip_coin(self.rng, 0.5):
            try:
                await self._complete_restore(service)
            except EngineError as error:  # the person repeats it once the account has the privilege
                if not self.world.surroundings.forbidden or "unauthorized" not in error.message:
                    raise
        else:
            await service.create_runner().finish_pending_work()
            for record in (await load_cluster_state(service, self.cluster)).restores.completed:
                self._record_report(record.report)
        if closed := self._list_closed():
            self.invariants.report_violation(f"{closed} are still closed")

    def _list_closed(self) -> list[str]:
        return [name for name, index in self.world.indices.items() if index.closed]

    async def _complete_restore(self, service: Service) -> None:
        renaming = RenamePattern.from_template("")
        started = await service.restores.start_restore(self.cluster, _SNAPSHOT, indices=NO_INDICES, renaming=renaming)
        self._record_report(started.report)

    def _record_report(self, report: RestoreReport) -> None:
        self._reports.append(report)
        for entry in (*report.suspended, *report.unmanaged, *report.missing):
            self.invariants.log_event(f"reported: {entry}")

    def _check_policies(self) -> None:
        """Check that each index has its own policy, unless a report says that it has none."""
        ism.apply_templates(self.world)
        reported = {entry.index for report in self._reports for entry in report.suspended}
        reported |= {entry.index for report in self._reports for entry in report.unmanaged}
        for new, old in self._restored.items():
            expected, policy = None if new in reported else self._saved_policies[old], self._find_policy(new)
            if policy != expected and (self._is_own_snapshot or new in reported):
                self.invariants.report_violation(f"{new} has the policy {policy} instead of {expected}")

    async def _watch_indices(self, service: Service) -> None:
        """Let ISM run for a day, resume the suspended policies as printed, and let it run until all is deleted."""
        world, report = self.world, self.invariants.report_violation
        restored = {name: world.indices[name] for name in self._restored}
        await self._pass_day(restored.keys())
        for name in restored.keys() - world.indices.keys():
            report(f"{name} was deleted within a day of its restore")
        suspended = dict.fromkeys(entry for report in self._reports for entry in report.suspended)
        for entry in suspended:
            send_ism_requests(world, entry.resume)
        resumed = deepcopy(world.surroundings.ism_jobs)
        await self._complete_restore(service)
        if {name: world.surroundings.ism_jobs.get(name) for name in resumed} != resumed:
            report("a restore without indices has changed a policy")
        await self._pass_day(restored.keys())
        for entry in suspended:
            if entry.index in world.indices and not entry.conditions:
                report(f"the policy of {entry.index} was suspended, although it does not delete the index yet")
        if not self.invariants.violations:
            await self._check_retention(restored)

    async def _check_retention(self, restored: Mapping[str, SimIndex]) -> None:
        world, report = self.world, self.invariants.report_violation
        for _ in range(RETENTION_DAYS + 9):
            existing = restored.keys() & world.indices.keys()
            await self._pass_day(existing)
            for name in sorted(existing - world.indices.keys()) if self._is_own_snapshot else ():
                if get_age_ms(world, restored[name]) < RETENTION_DAYS * DAY_S * 1000:
                    report(f"{name} was deleted before the end of its retention period")
        for name in restored:
            if self._find_policy(name) not in {None, "archive"} and not self.invariants.violations:
                report(f"{name} has outlived its retention period: {world.surroundings.ism_jobs[name]}")

    async def _pass_day(self, names: Collection[str]) -> None:
        await pass_time(self.world, 0.95)
        for name, job in self.world.surroundings.ism_jobs.items():
            if job.has_failed and name in names:
                self.invariants.report_violation(f"the policy of {name} is stuck: {job.message}")
