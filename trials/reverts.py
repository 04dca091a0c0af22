"""Trials of a rolling upgrade in which the target version fails on one node, and Shardlift reverts that node."""

from dataclasses import replace
from pathlib import Path

from shardlift.model import Strategy
from shardlift.service.service import Service
from shardlift.simulator.interceptors import Interceptor
from shardlift.simulator.reverting_driver import RevertingDriver
from trials.scenario import Rest, generate_scenario, has_ailments, has_delays, has_only_delays, has_only_policy
from trials.trial import Trial

FIRST_REVERT_SEED = 3_000_000


class RevertTrial(Trial):
    """A trial in which the target version fails to start on one node.

    It uses the seed's standard scenario, but removes spare nodes and zone changes, because upgrades over SSH have
    neither. In one trial out of four, the target version opens the node's data before it fails, so the old version
    refuses to start. For odd seeds, the only faults are crashes of Shardlift, so the result of the revert is
    predictable.
    """

    def __init__(self, seed: int, home: Path, template: Path) -> None:
        scenario = replace(generate_scenario(seed), move=None, must_succeed=False)
        if scenario.strategy is Strategy.SURGE:
            scenario = replace(scenario, strategy=Strategy.AUTO)
        self._is_only_delayed = has_only_delays(seed) or has_only_policy(seed)
        self._predictable = self._is_only_delayed or bool(seed % 2 and not (has_ailments(seed) or has_delays(seed)))
        if self._predictable:
            scenario = replace(scenario, faults=(), rest=Rest())
        super().__init__(scenario, home, template)
        self._broken = self.rng.choice(list(self.world.nodes.values()))
        self._broken.fails_with, self._fails_early = self.images[-1].id, self.rng.random() < 3 / 4
        self.world.on_event = self._handle_event
        self._reverted = False
        when = "before" if self._fails_early else "after"
        self.invariants.log_event(f"the target fails on {self._broken.name} {when} it opens the data")

    def _handle_event(self, line: str) -> None:
        """Handle a simulator event.

        The simulator's `fails_with` always marks a node's data as opened by the failing version. This method clears
        that mark in trials where the target version should fail before it opens the data.
        """
        if self._fails_early and self._broken.fails_with:
            self._broken.folder.opened_by = None
        self.invariants.handle_event(line)

    @property
    def aborts_at_canary(self) -> bool:
        return super().aborts_at_canary and not self._is_only_delayed

    def build_driver(self, interceptor: Interceptor) -> RevertingDriver:
        return RevertingDriver(self.world, self.images, interceptor)

    async def _run_scenario(self, service: Service) -> str:
        outcome = await super()._run_scenario(service)
        if self._is_only_delayed and (self.retries > 1 or outcome not in {"SUCCESS", "refused"}):
            self.invariants.report_violation(f"delays make the task {outcome} after {self.retries} failures")
        return f"{outcome} after a revert" if self._reverted else outcome

    async def _repair_cluster(self, service: Service) -> None:
        self.world.advance()
        if self._broken.fails_with and ("start", self._broken.name) in self.world.effects:
            self._check_revert()
        await super()._repair_cluster(service)

    def _check_revert(self) -> None:
        """Check the version of the node on which the target version failed.

        If the old version can still start and join the cluster, the node must have been reverted. Otherwise, it must
        still have the target version.
        """
        node = self._broken
        self._reverted = node.up and node.image_id == self.images[0].id
        if not self._predictable or self._reverted:
            return
        if self._fails_early and any(
            other.up and other.image_id == self.images[0].id for other in self.world.nodes.values()
        ):
            self.invariants.report_violation(f"{node.name} is down, although its old version could start")
        elif node.image_id != self.images[-1].id:
            self.invariants.report_violation(f"{node.name} is left with an old version that cannot start")
