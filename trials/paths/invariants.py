"""Invariants of upgrade paths, in addition to those of each task."""

from __future__ import annotations

import json
import re
from pathlib import Path

from shardlift.model import Plan, Policy, SnapshotState, Strategy, TaskStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.simulator.parts import SimIndex
from shardlift.simulator.reindexing import count
from shardlift.store.codec import plan_from, policy_from
from trials.invariants import Invariants
from trials.paths.hosts import DOWNLOAD, REHEARSE, Staging
from trials.paths.scenario import Asking, PathScenario
from trials.process import Process
from trials.time import VirtualClock

# Shardlift generates these IDs independently of the seed.
_ID = re.compile(r"(?<=before-)[0-9a-f]{8}|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_TASKS = "SELECT {} FROM task ORDER BY sequence DESC LIMIT 1"


class PathInvariants(Invariants):
    """The invariant checker for an upgrade path.

    `hops`: the IDs of the tasks so far.
    `status`: the status of the latest task.
    `aborted`: whether Shardlift has confirmed an abort.
    """

    def __init__(
        self, scenario: PathScenario, request: UpgradeRequest, staging: Staging, clock: VirtualClock, database: Path
    ) -> None:
        super().__init__(staging.world, clock, database, str(scenario.images[0].version))
        self.hops: list[str] = []
        self.status: TaskStatus | None = None
        self.aborted = False
        self._scenario = scenario
        self._request = request
        self._staging = staging
        self._documents = dict.fromkeys(staging.world.indices, 0)

    def note(self, line: str) -> None:
        super().note(_ID.sub("ID", line))

    # Checks after each commit

    def committed(self) -> str:
        """Check the latest task after a commit. Return the event: `hop begins`, `hop ends` or an empty string."""
        newest = self.stored(_TASKS.format("id, status"))
        if newest is None:
            return ""
        before, self.status = self.status, TaskStatus(newest[1])
        if newest[0] not in self.hops:
            self.hops.append(newest[0])
            self._hop_begins(before)
            return "hop begins"
        if self.status is before or self.status is TaskStatus.RUNNING:
            return ""
        self.note(f"-- hop {len(self.hops)} ends: {self.status}")
        return "hop ends"

    def _hop_begins(self, before: TaskStatus | None) -> None:
        image_id, plan, policy, agency = self.stored(_TASKS.format("image_id, plan, policy, agency"))
        number, images = len(self.hops), self._scenario.images
        self.note(f"-- hop {number} begins, to {image_id}")
        if number >= len(images) or image_id != images[number].id:
            self.violated(f"task {number} goes to {image_id}: a hop begins twice, or out of order")
            return
        if before not in {None, TaskStatus.SUCCESS}:
            self.violated(f"hop {number} begins, but the one before it is {before}")
        if self.aborted:
            self.violated(f"hop {number} begins after an abort")
        if number == 1 and self._scenario.asking is Asking.QUEUE:
            own = [one.state for name, one in self.world.snapshots.items() if name.startswith("before-")]
            if own != [SnapshotState.SUCCESS]:
                self.violated(f"the first hop begins without exactly one complete snapshot: {[*map(str, own)]}")
        self.target = str(images[number].version)
        self._has_options(plan_from(json.loads(plan)), policy_from(json.loads(policy)), agency)

    def _has_options(self, plan: Plan, policy: Policy, agency: str) -> None:
        self.planned(plan)
        asked = self._request
        options = {
            "strategy": (plan.strategy, plan.strategy if asked.strategy is Strategy.AUTO else asked.strategy),
            "batch size": (max(map(len, plan.batches)), asked.batch_size),
            "policy": (policy, asked.policy),
            "agency": (agency, asked.agency),
        }
        for name, (found, wanted) in options.items():
            if found != wanted:
                self.violated(f"hop {len(self.hops)} has the {name} {found}, but the request had {wanted}")

    # Checks before and after each side effect

    def effect(self, process: Process, call: str, where: str) -> None:
        if call == REHEARSE and not self._scenario.rehearse:
            self.violated(f"the hosts rehearse {where}, but the request had no rehearsal")
        if call in {DOWNLOAD, REHEARSE}:
            return  # these do not modify a node, and may outlast their request and its lease
        super().effect(process, call, where)
        if call == "host.stop":
            self._all_prepared(where)
        self._documents_stay()

    def done(self, call: str, where: str) -> None:
        super().done(call, where)
        self._documents_stay()

    def _all_prepared(self, name: str) -> None:
        image = self._scenario.images[len(self.hops)]
        if missing := self._staging.without(image.id):
            self.violated(f"{name} is stopped before {', '.join(missing)} has {image.reference}")
        if self._scenario.rehearse and image.id not in self._staging.rehearsed:
            self.violated(f"{name} is stopped without a good rehearsal of {image.reference}")

    def _documents_stay(self) -> None:
        """Check that the document count under each original index name has not decreased."""
        self.world.advance()
        for name, before in self._documents.items():
            index = self._named(name)
            self._documents[name] = now = 0 if index is None else count(self.world, index.name)
            if now < before:
                self.violated(f"{name} had {before} documents, and has {now}")

    def _named(self, name: str) -> SimIndex | None:
        return next((one for one in self.world.indices.values() if name in {one.name, *one.aliases}), None)

    # Final checks

    def judge_indices(self) -> None:
        """Check that every index has its documents and accepts writes, and that no partially rebuilt index remains."""
        self._documents_stay()
        found = {name: self._named(name) for name in self._documents}
        for name, index in found.items():
            if index is None or not index.writable:
                self.violated(f"{name} accepts no writes at the end")
        if left := sorted(self.world.indices.keys() - {one.name for one in found.values() if one}):
            self.violated(f"half-built indices are left: {', '.join(left)}")
