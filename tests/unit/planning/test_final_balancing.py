"""Tests for waiting until the cluster is stable after the last node."""

from dataclasses import dataclass, field, replace
from typing import cast

import pytest

from shardlift.engine.protocol import Engine
from shardlift.execution.cluster_settings import restore_cluster_settings
from shardlift.execution.undo_log import UndoLog
from shardlift.model import ClusterSettings, FinalBalancing, ObservedHealth, ShardRecovery
from tests.support.clusters.observations import make_observation
from trials.virtual_time import VirtualClock

VIRTUAL_TIME = True


class EmptyUndoLog:
    """An undo log with nothing to revert."""

    async def revert_changes(self) -> tuple[str, ...]:
        return ()


@dataclass
class RebalancingEngine:
    """A fake engine that rebalances in 3-second rounds. A health request waits for one round or its timeout."""

    clock: VirtualClock
    rounds: int
    waits: list[float] = field(default_factory=list)

    async def fetch_health(self, *, wait_stable: bool, timeout_s: float) -> ObservedHealth:
        assert wait_stable
        self.waits.append(timeout_s)
        ends = self.rounds == 0 or timeout_s >= 3
        await self.clock.sleep(min(timeout_s, 3) if self.rounds else 0)
        # Every other response falls in the gap between two rounds.
        between = ends and len(self.waits) % 2 == 1
        self.rounds -= ends and self.rounds > 0
        relocating = 0 if between or not self.rounds else 2
        return replace(make_observation().health, relocating=relocating, timed_out=not ends)

    async def fetch_settings(self) -> ClusterSettings:
        return make_observation().settings

    async def fetch_recoveries(self) -> tuple[ShardRecovery, ...]:
        return ()


@pytest.mark.parametrize("rounds", [0, 1, 2, 5, 8])
async def test_wait_continues_through_gap_between_rebalancing_rounds(rounds: int) -> None:
    clock = VirtualClock()
    engine = RebalancingEngine(clock, rounds)
    await restore_cluster_settings(cast("UndoLog", EmptyUndoLog()), cast("Engine", engine), clock, timeout_s=3600)
    assert engine.rounds == 0
    assert clock.elapsed_s() == pytest.approx(3 * rounds)


async def test_rebalancing_wait_times_out() -> None:
    clock = VirtualClock()
    engine = RebalancingEngine(clock, 1000)
    await restore_cluster_settings(cast("UndoLog", EmptyUndoLog()), cast("Engine", engine), clock, timeout_s=60)
    assert clock.elapsed_s() == pytest.approx(60)
    assert max(engine.waits) <= 10


@pytest.mark.parametrize(
    ("size_gib", "waited_s", "expected"), [(40, 600, ""), (400, 0, "which will take about 2 h 50 min")]
)
async def test_wait_is_skipped_if_rebalancing_cannot_finish_in_time(
    size_gib: int, waited_s: float, expected: str
) -> None:
    clock = VirtualClock()
    engine, balancing = cast("Engine", RebalancingEngine(clock, 1000)), FinalBalancing(size_gib << 30, 1)
    notes = await restore_cluster_settings(
        cast("UndoLog", EmptyUndoLog()), engine, clock, timeout_s=600, balancing=balancing
    )
    assert clock.elapsed_s() == pytest.approx(waited_s)
    assert "".join(notes).partition(", ")[2] == expected
