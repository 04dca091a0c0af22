"""A simulated or real three-node cluster for `scenarios.py`, and the results that the tests compare.

Tests identify nodes by their position in the plan, because real nodes can elect any master, and the elected master is
upgraded last.
"""

import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from shardlift.engine.protocol import Engine
from shardlift.execution.executor import StepEvent
from shardlift.hosts.protocol import Driver
from shardlift.model import (
    CopyState,
    Health,
    Node,
    ObservedHealth,
    ShardCopy,
    StepRow,
    StepStatus,
    Strategy,
    Task,
    TaskStatus,
)
from shardlift.model.requests import UpgradeRequest
from shardlift.service.service import Service

FIRST, SECOND, THIRD = POSITIONS = ("first", "second", "third")
REBALANCE = "cluster.routing.rebalance.enable"
INCLUDE = "index.routing.allocation.include._name"
_WAIT_TIMEOUT_S, _POLL_INTERVAL_S, _STABLE_TIMEOUT_S = 400.0, 0.05, 30.0  # shards move slowly under load


class ScenarioOperator(Protocol):
    """Operator actions on the cluster and its hosts that the engine and driver protocols do not cover."""

    async def create_index(self, name: str, node: str) -> None:
        """Create a single-shard index of about 100 KiB without replicas, pinned to the node by `include._name`."""

    async def update_index_settings(self, name: str, settings: Mapping[str, str | None]) -> None:
        """Update index settings. A value of None removes the setting."""

    async def delete_index(self, name: str) -> None:
        """Delete the index."""

    async def break_startup(self, node: str) -> None:
        """Make the node's next startup fail."""

    async def repair_startup(self, node: str) -> None:
        """Remove the injected startup failure from the node."""

    async def run_tasks(self, observer: Callable[[StepEvent], None]) -> None:
        """Run the cluster's tasks as a server would."""


StepRecord = tuple[str, int, StepStatus, int]
"""A sub-step as a tuple of node, order, status and number of attempts."""
FindingRecord = tuple[str, str, str, frozenset[str]]
"""A finding as a tuple of rule ID, severity, subject and allocation deciders."""
ShardPlacement = dict[str, tuple[str, ...]]
"""A mapping from index name to the nodes that hold its primary and its replica."""


@dataclass(frozen=True)
class ScenarioOutcome:
    """The state of the task and the shards after the task has finished or failed.

    `logged`: whether the engine's log shows why its startup failed.
    """

    status: TaskStatus
    steps: tuple[StepRecord, ...]
    copies: ShardPlacement
    findings: tuple[FindingRecord, ...] = ()
    logged: bool = False


@dataclass
class ScenarioCluster:
    """A three-node cluster managed by a service.

    `parts`: stable aliases for indices whose role in the scenario varies from run to run.
    """

    service: Service
    engine: Engine
    driver: Driver
    cluster_id: str
    operator: ScenarioOperator
    names: dict[str, str] = field(default_factory=dict)
    parts: dict[str, str] = field(default_factory=dict)

    async def plan_upgrade(self, target: str, strategy: Strategy) -> UpgradeRequest:
        """Plan the upgrade, record each node's position in the plan, and return the upgrade request."""
        request = UpgradeRequest(self.cluster_id, target, strategy)
        report = await self.service.check(request)
        assert report.plan is not None, [str(finding) for finding in report.blocking]
        self.names = {position: node.name for position, node in zip(POSITIONS, report.plan.nodes, strict=True)}
        return request

    async def load_node(self, position: str) -> Node:
        return (await self.service.load_cluster(self.cluster_id)).get_node(self.names[position])

    def get_position(self, name: str | None) -> str:
        return next(position for position, known in self.names.items() if known == name)

    async def poll_until[T](self, fetch: Callable[[], Awaitable[T]], condition: Callable[[T], bool]) -> T:
        """Poll until the result satisfies the condition, and return it. There is no event to wait for instead."""
        clock = self.service.clock
        deadline_s = clock.elapsed_s() + _WAIT_TIMEOUT_S
        while not condition(result := await fetch()):
            assert clock.elapsed_s() < deadline_s, result
            await clock.sleep(_POLL_INTERVAL_S)
        return result

    async def wait_until_stable(self) -> None:
        """Wait until the cluster is green and stable."""

        async def fetch_health() -> ObservedHealth:
            return await self.engine.fetch_health(
                wait_stable=True, wait_status=Health.GREEN, timeout_s=_STABLE_TIMEOUT_S
            )

        await self.poll_until(fetch_health, lambda health: health.is_stable and health.status is Health.GREEN)

    async def fetch_node_shards(self, position: str) -> list[ShardCopy]:
        return [copy for copy in await self.engine.fetch_shards() if copy.node == self.names[position]]

    async def fetch_shard_placement(self) -> ShardPlacement:
        copies_by_index: dict[str, list[ShardCopy]] = {}
        for copy in await self.engine.fetch_shards():
            assert copy.state is CopyState.STARTED, copy
            copies_by_index.setdefault(self.parts.get(copy.index, copy.index), []).append(copy)
        return {
            index: tuple(self.get_position(copy.node) for copy in sorted(copies, key=lambda shard: not shard.primary))
            for index, copies in copies_by_index.items()
        }

    async def collect_outcome(self, task: Task) -> ScenarioOutcome:
        """Return the state after the task, and assert that Shardlift has restored the cluster settings."""
        await self.wait_until_stable()
        task = await self.service.load_task(task.id)
        # In virtual time, two sub-steps can start at the same instant. The stable sort keeps them in plan order.
        started = sorted((row for row in task.steps if row.begin), key=lambda row: row.begin or task.created_at)
        failed = next((row for row in started if row.status is StepStatus.FAILED), None)
        settings, voting = await self.engine.fetch_settings(), await self.engine.fetch_voting_config()
        assert (settings.persistent, settings.transient) == ({REBALANCE: "none"}, {})
        assert voting is not None
        assert not voting.excluded_names
        return ScenarioOutcome(
            status=task.status,
            steps=tuple((self.get_position(row.node), row.order, row.status, row.attempts) for row in started),
            copies=await self.fetch_shard_placement(),
            findings=() if failed is None else self._extract_findings(failed),
            logged=failed is not None and "Unrecognized VM option 'Nonsense'" in str(failed.evidence.get("log")),
        )

    def _extract_findings(self, row: StepRow) -> tuple[FindingRecord, ...]:
        findings = row.evidence.get("findings", [])
        assert isinstance(findings, list)
        parts = {name: part for part, name in self.names.items()}
        return tuple(
            (
                str(finding["rule"]),
                str(finding["severity"]),
                re.sub(
                    r"[^ \[\]]+",
                    lambda match: self.parts.get(match[0], parts.get(match[0], match[0])),
                    str(finding["subject"]),
                ),
                frozenset(re.findall(r"(?:^|; )[^:;]+: ([a-z_]+): ", str(finding["evidence"]))),
            )
            for finding in findings
        )

    async def create_index(self, index: str, primary: str, replica: str | None = None) -> None:
        """Create a single-shard index on the given nodes. Without a replica, the index stays pinned to its node."""
        await self.operator.create_index(index, self.names[primary])
        if replica is None:
            return
        both = f"{self.names[primary]},{self.names[replica]}"
        await self.operator.update_index_settings(index, {INCLUDE: both, "index.number_of_replicas": "1"})
        await self.wait_until_stable()
        await self.operator.update_index_settings(index, {INCLUDE: None})

    async def delete_indices(self) -> None:
        for index in {copy.index for copy in await self.engine.fetch_shards()}:
            await self.operator.delete_index(index)

    async def create_ring_indices(self) -> None:
        """Disable rebalancing and create one index per node, each with its replica on the next node."""
        await self.engine.put_setting("persistent", REBALANCE, "none")
        for at, position in enumerate(POSITIONS):
            await self.create_index(f"ring-{at + 1}", position, POSITIONS[(at + 1) % 3])
        await self.wait_until_stable()

    async def run_tasks(self, observer: Callable[[StepEvent], None] = lambda _event: None) -> None:
        await self.operator.run_tasks(observer)


def make_successful_steps(position: str, orders: range, **tries: int) -> tuple[StepRecord, ...]:
    """Return the expected records of successful sub-steps. `_4=2` means that sub-step 4 took two attempts."""
    return tuple((position, order, StepStatus.SUCCESS, tries.get(f"_{order}", 1)) for order in orders)


ALL_STEPS = range(13)
