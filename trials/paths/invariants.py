"""Invariants of upgrade paths, in addition to those of each task."""

import json
import math
from collections.abc import Collection
from datetime import timedelta
from itertools import pairwise
from pathlib import Path

from shardlift.model import Image, ObservedSnapshot, Plan, Policy, SnapshotState, Strategy, TaskStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.simulator.entities import SimIndex
from shardlift.simulator.reindexing import count_documents
from shardlift.store.codec import decode_plan, decode_policy
from trials.invariants import Invariants
from trials.paths.hosts import DOWNLOAD, REHEARSE, HostStagingState
from trials.paths.scenario import PathRequestMode, PathScenario, RebuildTrigger
from trials.policies import is_policy_index
from trials.process import SimulatedProcess
from trials.scenario import has_policy
from trials.virtual_time import VirtualClock

# Shardlift generates these IDs independently of the seed.
_SNAPSHOT_AGE_MAX = timedelta(hours=1)
_LATEST_TASK_QUERY = "SELECT {} FROM task WHERE kind = 'UPGRADING' ORDER BY sequence DESC LIMIT 1"


class PathInvariants(Invariants):
    """The invariant checker for an upgrade path.

    `hops`: the IDs of the tasks so far.
    `status`: the status of the latest task.
    `aborted`: whether Shardlift has confirmed an abort.
    """

    def __init__(
        self,
        scenario: PathScenario,
        request: UpgradeRequest,
        staging: HostStagingState,
        clock: VirtualClock,
        database: Path,
    ) -> None:
        super().__init__(staging.world, clock, database, str(scenario.images[0].version))
        self.hops: list[str] = []
        self.status: TaskStatus | None = None
        self.aborted = False
        self._scenario = scenario
        self._request = request
        self._staging = staging
        self._documents = dict.fromkeys(staging.world.indices, 0)

    # Checks after each commit

    def check_commit(self) -> str:
        """Check the latest task after a commit. Return the event: `hop begins`, `hop ends` or an empty string."""
        newest = self.query_first_row(_LATEST_TASK_QUERY.format("id, status"))
        if newest is None:
            return ""
        before, self.status = self.status, TaskStatus(newest[1])
        if newest[0] not in self.hops:
            self.hops.append(newest[0])
            self._check_hop_start(before)
            return "hop begins"
        if self.status is before or self.status is TaskStatus.RUNNING:
            return ""
        self.log_event(f"-- hop {len(self.hops)} ends: {self.status}")
        return "hop ends"

    def _check_hop_start(self, before: TaskStatus | None) -> None:
        image_id, plan, policy, agency = self.query_first_row(
            _LATEST_TASK_QUERY.format("image_id, plan, policy, agency")
        )
        number = len(self.hops)
        images = self._scenario.images
        self.log_event(f"-- hop {number} begins, to {image_id}")
        if number >= len(images) or image_id != images[number].id:
            self.report_violation(f"task {number} goes to {image_id}: a hop begins twice, or out of order")
            return
        if before not in {None, TaskStatus.SUCCESS}:
            self.report_violation(f"hop {number} begins, but the one before it is {before}")
        if self.aborted:
            self.report_violation(f"hop {number} begins after an abort")
        self.target = str(images[number].version)
        self._check_task_options(decode_plan(json.loads(plan)), decode_policy(json.loads(policy)), agency)

    def _check_snapshots(self, step: str, indices: Collection[str], image: Image) -> None:
        """Check that the path has a complete snapshot of the indices from this version, and has repeated none."""
        own = [snapshot for name, snapshot in self.world.snapshots.items() if name.startswith("before-")]
        current = [snapshot for snapshot in own if snapshot.version == str(image.version)]
        complete = (snapshot for snapshot in current if snapshot.state is SnapshotState.SUCCESS)
        if not any(
            self._list_existing_at_start(snapshot, indices) <= {*(snapshot.indices or ())} for snapshot in complete
        ):
            self.report_violation(f"{step} without a complete snapshot from {image.version}")
        is_queued = self._scenario.request_mode is PathRequestMode.QUEUE
        is_one_round = is_queued and self._scenario.rebuilding is not RebuildTrigger.APART  # each request takes its own
        for earlier, later in pairwise(current if is_one_round else ()):
            ended_at, started_at = earlier.ended_at, later.started_at
            if (
                ended_at
                and started_at
                and started_at - ended_at < _SNAPSHOT_AGE_MAX
                and earlier.indices == later.indices
            ):
                self.report_violation(f"{later.name} repeats {earlier.name}")

    def _list_existing_at_start(self, snapshot: ObservedSnapshot, indices: Collection[str]) -> set[str]:
        """Omit the indices that the policy has created since, which do not repeat a snapshot."""
        start_ms = snapshot.started_at.timestamp() * 1000 if snapshot.started_at else math.inf
        return {
            name
            for name in indices
            if not is_policy_index(name) or int(self.world.indices[name].settings["index.creation_date"]) < start_ms
        }

    def _check_task_options(self, plan: Plan, policy: Policy, agency: str) -> None:
        self.record_plan(plan)
        request = self._request
        options = {
            "strategy": (plan.strategy, plan.strategy if request.strategy is Strategy.AUTO else request.strategy),
            "batch size": (max(map(len, plan.batches)), request.batch_size),
            "policy": (policy, request.policy),
            "agency": (agency, request.agency),
        }
        # A repaired node stops alone, and log indices can have both copies of a shard on any pair of nodes.
        may_split = any(node.repair for node in plan.nodes) or has_policy(self._scenario.seed)
        if may_split and max(map(len, plan.batches)) <= request.batch_size:
            del options["batch size"]
        for name, (actual, expected) in options.items():
            if actual != expected:
                self.report_violation(f"hop {len(self.hops)} has the {name} {actual}, but the request had {expected}")

    # Checks before and after each side effect

    def check_side_effect(self, process: SimulatedProcess, call: str, where: str) -> None:
        if call == REHEARSE and not self._scenario.rehearse:
            self.report_violation(f"the hosts rehearse {where}, but the request had no rehearsal")
        if call in {DOWNLOAD, REHEARSE}:
            return  # these do not modify a node, and may outlast their request and its lease
        super().check_side_effect(process, call, where)
        if call == "host.stop":
            self._check_hosts_prepared(where)
        if call == "replace_index":
            image = self._scenario.images[len(self.hops)]
            self._check_snapshots("an index is replaced", self._list_originals(image), image)
        self._check_document_counts()

    def record_side_effect(self, call: str, where: str) -> None:
        super().record_side_effect(call, where)
        self._check_document_counts()

    def _list_originals(self, image: Image) -> list[str]:
        """Return the indices that an earlier version has created."""
        return [name for name, index in self.world.indices.items() if index.created_on != image.version]

    def _check_hosts_prepared(self, name: str) -> None:
        image = self._scenario.images[len(self.hops)]
        if missing := self._staging.find_nodes_missing_image(image.id):
            self.report_violation(f"{name} is stopped before {', '.join(missing)} has {image.reference}")
        if self._scenario.rehearse and image.id not in self._staging.rehearsed:
            self.report_violation(f"{name} is stopped without a good rehearsal of {image.reference}")

    def _check_document_counts(self) -> None:
        """Check that the document count under each original index name has not decreased."""
        self.world.advance()
        for name, before in self._documents.items():
            index = self._find_index(name)
            self._documents[name] = now = 0 if index is None else count_documents(self.world, index.name)
            if now < before:
                self.report_violation(f"{name} had {before} documents, and has {now}")

    def _find_index(self, name: str) -> SimIndex | None:
        return next((index for index in self.world.indices.values() if name in {index.name, *index.aliases}), None)

    # Final checks

    def check_final_indices(self) -> None:
        """Check that every index has its documents and accepts writes, and that no partially rebuilt index remains."""
        self._check_document_counts()
        indices = {name: self._find_index(name) for name in self._documents}
        for name, index in indices.items():
            if index is None or not index.is_writable:
                self.report_violation(f"{name} accepts no writes at the end")
        known = {entry.name for entry in indices.values() if entry}
        if leftovers := sorted(name for name in self.world.indices.keys() - known if not is_policy_index(name)):
            self.report_violation(f"half-built indices are left: {', '.join(leftovers)}")
