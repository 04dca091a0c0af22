"""A simulated or real three-node cluster for `scenarios.py`, and the results that the tests compare.

Tests identify nodes by their position in the plan, because real nodes can elect any master, and the elected master is
upgraded last.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Protocol, TypeVar

from shardlift.engine.protocol import Engine
from shardlift.execution.executor import Event
from shardlift.hosts.protocol import Driver
from shardlift.model import (
    CopyState,
    Health,
    HealthSeen,
    Node,
    ShardCopy,
    StepRow,
    StepStatus,
    Strategy,
    Task,
    TaskStatus,
)
from shardlift.model.requests import UpgradeRequest
from shardlift.service.service import Service

T = TypeVar("T")

FIRST, SECOND, THIRD = PLACES = ("first", "second", "third")
REBALANCE = "cluster.routing.rebalance.enable"
INCLUDE = "index.routing.allocation.include._name"
_UNTIL_S, _ASK_AGAIN_S, _STABLE_S = 400.0, 0.05, 30.0  # shards move slowly under load


class Operator(Protocol):
    """Operator actions on the cluster and its hosts that the engine and driver protocols do not cover."""

    async def create_index(self, name: str, node: str) -> None:
        """Create a single-shard index of about 100 KiB without replicas, pinned to the node by `include._name`."""

    async def put_index(self, name: str, settings: Mapping[str, str | None]) -> None:
        """Update index settings. A value of None removes the setting."""

    async def delete_index(self, name: str) -> None:
        """Delete the index."""

    async def break_start(self, node: str) -> None:
        """Make the node's next startup fail."""

    async def repair_start(self, node: str) -> None:
        """Remove the injected startup failure from the node."""

    async def drive(self, observer: Callable[[Event], None]) -> None:
        """Run the cluster's tasks as a server would."""


StepSeen = tuple[str, int, StepStatus, int]
"""A sub-step as a tuple of node, order, status and number of attempts."""
FindingSeen = tuple[str, str, str, frozenset[str]]
"""A finding as a tuple of rule ID, severity, subject and allocation deciders."""
Copies = dict[str, tuple[str, ...]]
"""A mapping from index name to the nodes that hold its primary and its replica."""


@dataclass(frozen=True)
class Outcome:
    """The state of the task and the shards after the task has finished or failed.

    `logged`: whether the engine's log shows why its startup failed.
    """

    status: TaskStatus
    steps: tuple[StepSeen, ...]
    copies: Copies
    findings: tuple[FindingSeen, ...] = ()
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
    operator: Operator
    names: dict[str, str] = field(default_factory=dict)
    parts: dict[str, str] = field(default_factory=dict)

    async def plan(self, target: str, strategy: Strategy) -> UpgradeRequest:
        """Plan the upgrade, record each node's position in the plan, and return the upgrade request."""
        request = UpgradeRequest(self.cluster_id, target, strategy)
        report = await self.service.check(request)
        assert report.plan is not None, [str(one) for one in report.blocking]
        self.names = {place: node.name for place, node in zip(PLACES, report.plan.nodes, strict=True)}
        return request

    async def node(self, place: str) -> Node:
        return (await self.service.cluster(self.cluster_id)).node(self.names[place])

    def place(self, name: str | None) -> str:
        return next(place for place, known in self.names.items() if known == name)

    async def until(self, ask: Callable[[], Awaitable[T]], good: Callable[[T], bool]) -> T:
        """Poll until the result satisfies the condition, and return it. There is no event to wait for instead."""
        clock = self.service.clock
        end_s = clock.elapsed_s() + _UNTIL_S
        while not good(seen := await ask()):
            assert clock.elapsed_s() < end_s, seen
            await clock.sleep(_ASK_AGAIN_S)
        return seen

    async def stable(self) -> None:
        """Wait until the cluster is green and stable."""

        async def ask() -> HealthSeen:
            return await self.engine.health(wait_stable=True, wait_status=Health.GREEN, timeout_s=_STABLE_S)

        await self.until(ask, lambda health: health.stable and health.status is Health.GREEN)

    async def on(self, place: str) -> list[ShardCopy]:
        return [copy for copy in await self.engine.shards() if copy.node == self.names[place]]

    async def copies(self) -> Copies:
        found: dict[str, list[ShardCopy]] = {}
        for copy in await self.engine.shards():
            assert copy.state is CopyState.STARTED, copy
            found.setdefault(self.parts.get(copy.index, copy.index), []).append(copy)
        return {
            index: tuple(self.place(copy.node) for copy in sorted(copies, key=lambda one: not one.primary))
            for index, copies in found.items()
        }

    async def outcome(self, task: Task) -> Outcome:
        """Return the state after the task, and assert that Shardlift has restored the cluster settings."""
        await self.stable()
        task = await self.service.task(task.id)
        # In virtual time, two sub-steps can start at the same instant. The stable sort keeps them in plan order.
        begun = sorted((row for row in task.steps if row.begin), key=lambda row: row.begin or task.created_at)
        failed = next((row for row in begun if row.status is StepStatus.FAILED), None)
        settings, voting = await self.engine.settings(), await self.engine.voting()
        assert (settings.persistent, settings.transient) == ({REBALANCE: "none"}, {})
        assert voting is not None
        assert not voting.excluded_names
        return Outcome(
            status=task.status,
            steps=tuple((self.place(row.node), row.order, row.status, row.attempts) for row in begun),
            copies=await self.copies(),
            findings=() if failed is None else self._findings(failed),
            logged=failed is not None and "Unrecognized VM option 'Nonsense'" in str(failed.evidence.get("log")),
        )

    def _findings(self, row: StepRow) -> tuple[FindingSeen, ...]:
        found = row.evidence.get("findings", [])
        assert isinstance(found, list)
        parts = {name: part for part, name in self.names.items()}
        return tuple(
            (
                str(one["rule"]),
                str(one["severity"]),
                re.sub(
                    r"[^ \[\]]+", lambda word: self.parts.get(word[0], parts.get(word[0], word[0])), str(one["subject"])
                ),
                frozenset(re.findall(r"(?:^|; )[^:;]+: ([a-z_]+): ", str(one["evidence"]))),
            )
            for one in found
        )

    async def put_index(self, index: str, primary: str, replica: str | None = None) -> None:
        """Create a single-shard index on the given nodes. Without a replica, the index stays pinned to its node."""
        await self.operator.create_index(index, self.names[primary])
        if replica is None:
            return
        both = f"{self.names[primary]},{self.names[replica]}"
        await self.operator.put_index(index, {INCLUDE: both, "index.number_of_replicas": "1"})
        await self.stable()
        await self.operator.put_index(index, {INCLUDE: None})

    async def delete_indices(self) -> None:
        for index in {copy.index for copy in await self.engine.shards()}:
            await self.operator.delete_index(index)

    async def put_ring(self) -> None:
        """Disable rebalancing and create one index per node, each with its replica on the next node."""
        await self.engine.put_setting("persistent", REBALANCE, "none")
        for at, place in enumerate(PLACES):
            await self.put_index(f"ring-{at + 1}", place, PLACES[(at + 1) % 3])
        await self.stable()

    async def drive(self, observer: Callable[[Event], None] = lambda _event: None) -> None:
        await self.operator.drive(observer)


def succeeded(place: str, orders: range, **tries: int) -> tuple[StepSeen, ...]:
    """Return the expected records of successful sub-steps. `_4=2` means that sub-step 4 took two attempts."""
    return tuple((place, order, StepStatus.SUCCESS, tries.get(f"_{order}", 1)) for order in orders)


WHOLE = range(13)
