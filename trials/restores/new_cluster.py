"""A trial in which an operator restores a whole Elasticsearch cluster into an empty one, and then waits for a day."""

from dataclasses import replace
from pathlib import Path

from shardlift.errors import ShardliftError
from shardlift.model import Strategy, TaskStatus, WaitKind
from shardlift.model.cluster_objects import ILM_POLICY
from shardlift.model.requests import UpgradeRequest
from shardlift.model.restore import NO_INDICES, RestoreOptions, RestoreReport
from shardlift.model.values.renaming import RenamePattern
from shardlift.service.service import Service
from shardlift.simulator import lifecycle, slm, snapshots
from shardlift.simulator.backend import SimBackend
from shardlift.summary.data import Summary, SummaryState
from shardlift.summary.state_loader import load_cluster_state
from shardlift.summary.summaries import summarize_cluster
from trials.cluster import ILM_IMAGES
from trials.groups import GroupBackend, build_members
from trials.process import KilledError
from trials.restores.cluster import DAY_S, pass_time
from trials.restores.comparison import ClusterComparison, is_named
from trials.restores.killer import RestoreKiller
from trials.restores.original import BACKUP_POLICY, add_odd_indices, configure_cluster
from trials.scenario import ScenarioNode, TrialScenario, flip_coin
from trials.trial import Trial

FIRST_NEW_CLUSTER_SEED = 8_002_000
_NODES = (ScenarioNode(("cluster_manager", "data", "ingest"), "zone-a", 2.0),) * 3
_POLL_S = 600.0  # ILM's default
_SETTLE_S = 60.0
_CANARY_TIMEOUT_S = 3600.0
_KILL_POINTS_MAX = 40


class NewClusterTrial(Trial):
    """The operator restores with the global state, without it, or adds it afterward.

    One snapshot in four is from a canary's wait, and one in four is SLM's. One restore in three is killed.
    """

    def __init__(self, seed: int, home: Path, template: Path) -> None:
        scenario = TrialScenario(seed=seed, nodes=_NODES, indices=(), strategy=Strategy.IN_PLACE, canary=True)
        super().__init__(scenario, home, template, ILM_IMAGES)
        (_, self._new), self._worlds = build_members(self, ["new"])
        self._target = self._worlds[self._new.id]
        self._target.on_event = self.invariants.log_event
        for node in self._target.nodes.values():  # Shardlift tells clusters apart by these
            node.ephemeral_id = f"new-{node.ephemeral_id}"
        self._is_own_snapshot = flip_coin(self.rng, 0.75)
        self._snapshot = "saved"
        self._reports: list[RestoreReport] = []

    def build_operator_backend(self) -> SimBackend:
        return GroupBackend(self._worlds, self.images)

    async def _run_scenario(self, service: Service) -> str:
        rng, world, target = self.rng, self.world, self._target
        for simulation in (world, target):
            simulation.set_write_interval(0)
        configure_cluster(world, rng)
        await pass_time(world, rng.uniform(0, 2.5))
        settings = dict(world.persistent), dict(world.transient)
        await self._take_snapshot(service)
        policies = {
            name: saved.index.settings.get(ILM_POLICY) for name, saved in world.saved_indices[self._snapshot].items()
        }
        objects = world.saved_states[self._snapshot].objects
        snapshots.share_repository(world, target, is_read_only=flip_coin(rng, 0.7))
        comparison = ClusterComparison(target, *settings, objects, policies, self._is_own_snapshot)
        await service.store.add_cluster(self._new)
        target.advance()
        lifecycle.start_polling(target, _POLL_S)
        await self.clock.sleep(_SETTLE_S + rng.uniform(0, _POLL_S))
        route = rng.choice(("with global state", "without global state", "global state afterward"))
        self.invariants.log_event(
            f"a person restores {route}; {self._is_own_snapshot=}; {target.repository_read_only=}"
        )
        await self._restore(service, comparison, "", global_state=route == "with global state")
        if route == "global state afterward":
            await self.clock.sleep(rng.choice((0, 2 * _POLL_S, DAY_S / 4)))
            await self._restore(service, comparison, NO_INDICES, global_state=True)
        await self._watch_cluster(service, comparison)
        return "broken" if self.invariants.violations else route

    async def _take_snapshot(self, service: Service) -> None:
        await self._settle()
        if flip_coin(self.rng, 0.25):
            await self._upgrade_canary(service)
        add_odd_indices(self.world, self.rng)
        await self._settle()
        if self._is_own_snapshot:
            await service.snapshots.create(self.cluster, self._snapshot)
        else:
            self._snapshot = slm.execute_policy(self.world, BACKUP_POLICY)
        await self._settle()
        await self._stop_processes()
        self.invariants.log_event(
            f"{self._snapshot} has the settings {[*self.world.saved_states[self._snapshot].persistent]}"
        )

    async def _upgrade_canary(self, service: Service) -> None:
        lifecycle.run_policies(self.world)
        task = await self._create_task(service)
        self.invariants.record_plan(task.plan)
        self.spawn(reap=True)
        until_s = self.clock.elapsed_s() + _CANARY_TIMEOUT_S
        while not (task.waits and task.waits.kind is WaitKind.APPROVAL):
            assert task.status is TaskStatus.RUNNING, task.fail_message
            assert self.clock.elapsed_s() < until_s, f"the task has not reached its canary: {task.waits}"
            await self.clock.sleep(_SETTLE_S / 4)
            task = await service.load_task(task.id)

    async def _settle(self) -> None:
        await self.clock.sleep(_SETTLE_S)
        for world in self._worlds.values():
            world.advance()

    async def _restore(
        self, service: Service, comparison: ClusterComparison, indices: str, *, global_state: bool
    ) -> None:
        """Restore, and compare the clusters. After a kill, the operator repeats a restore that has had no effect."""
        doomed, killer = service, RestoreKiller(self.rng, _KILL_POINTS_MAX)
        if flip_coin(self.rng, 1 / 3):
            backend = GroupBackend(self._worlds, self.images, killer)
            doomed = Service(service.store.database, backend, self.settings, self.clock, "doomed")
        try:
            await self._send_restore(doomed, indices, global_state=global_state)
        except KilledError as point:
            self.kills += 1
            self.invariants.log_event(f"KILLED {point}")
            await self._recover(service)
            if not (killer.has_restored and self._target.restores):
                await self._send_restore(service, indices, global_state=global_state)
        await self._settle()
        comparison.result = repr([replace(report, created=()) for report in self._reports])
        for violation in comparison.iter_differences(has_global_state=global_state):
            self.invariants.report_violation(violation)

    async def _send_restore(self, service: Service, indices: str, *, global_state: bool = False) -> None:
        options = RestoreOptions(global_state=global_state, confirm=self._new.name if global_state else "")
        renaming = RenamePattern.from_template("")
        try:
            started = await service.restores.start_restore(
                self._new, self._snapshot, indices=indices, renaming=renaming, options=options
            )
        except ShardliftError as error:
            if self._target.repository_read_only or '"readonly": "true"' not in (error.remedy or ""):
                self.invariants.report_violation(f"the restore is refused: {error.message}")
                return
            self.invariants.log_event("a person makes the repository read-only, as advised")
            self._target.repository_read_only = True
            await self._send_restore(service, indices, global_state=global_state)
        else:
            self._record_report(started.report)

    def _record_report(self, report: RestoreReport) -> None:
        self._reports.append(report)
        self.invariants.log_event(f"reported: {report}")

    async def _recover(self, service: Service) -> None:
        """Check that `status` needs an operator. Then a server or the printed command completes the restore."""
        await self.clock.sleep(self.rng.choice((0, 30, 5 * 3600)))
        status = await self._summarize(service)
        if status.state not in {SummaryState.NEEDS_OPERATOR, SummaryState.TROUBLE}:
            self.invariants.report_violation(f"status needs no operator: {status.sentence}")
        if flip_coin(self.rng, 0.5):
            self.invariants.log_event("a person completes the restore")
            await self._send_restore(service, NO_INDICES)
            return
        self.invariants.log_event("a runner completes the restore")
        async with service.leases.hold(self.cluster.id):  # the runner would wait forever at the original's canary
            await service.create_runner().finish_pending_work()
        for record in (await load_cluster_state(service, self._new)).restores.completed:
            self._record_report(record.report)

    async def _summarize(self, service: Service) -> Summary:
        state = await load_cluster_state(service, self._new, fresh_s=0)
        return await summarize_cluster(service, state, may_act=True, may_rebuild=True)

    async def _watch_cluster(self, service: Service, comparison: ClusterComparison) -> None:
        """Let most of a day pass. Then read `status` and `check` between two polls, and again after the next."""
        await self.clock.sleep(0.9 * DAY_S + self.rng.uniform(0, _POLL_S))
        for violation in comparison.iter_damage(repr(await self._summarize(service))):
            self.invariants.report_violation(violation)
        for _ in range(2 if (failing := comparison.list_failing_indices()) else 0):
            await self.clock.sleep(_POLL_S)
            findings = (await service.check(UpgradeRequest(self._new.id, self.images[-1].id))).findings
            for command, text in (("status", repr(await self._summarize(service))), ("check", repr(findings))):
                for name in (name for name in failing if not is_named(name, text)):
                    step = self._target.surroundings.steps[name].name
                    self.invariants.report_violation(f"{command} omits {name}, which keeps failing and is at {step}")
