"""Tests for the cluster settings that a zone migration changes.

A migration updates the forced zones, and enables zone awareness if it spreads the nodes across zones.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardlift.execution.cluster_settings import apply_final_zone_settings, shrink_forced_awareness_zones
from shardlift.execution.undo_log import UndoLog
from shardlift.model import AWARENESS_ATTRIBUTES, ForcedZones, Plan, Severity
from shardlift.model.requests import MigrateRequest
from shardlift.planning.plan.zone_changes import plan_zone_changes
from shardlift.store.journal import Journal
from tests.support.clusters.worlds import Crash, SimulationLab, make_cluster

VIRTUAL_TIME = True
FORCED_ZONES = "cluster.routing.allocation.awareness.force.zone.values"
A, B, C, D = "zone-a", "zone-b", "zone-c", "zone-d"
BEFORE, DURING, AFTER = f"{A},{B},{C}", f"{A},{B}", f"{A},{B},{D}"
SPREAD = f"{A},{B},{C}"
pytestmark = pytest.mark.lab(nodes=6, zones=(A, B, C))


def make_migrate_request(lab: SimulationLab, source: str = C, target: str = D) -> MigrateRequest:
    return MigrateRequest(lab.cluster.id, source, target)


class InstantMigration:
    """A zone migration that skips the sub-steps and places the nodes in their new zones immediately."""

    def __init__(self, lab: SimulationLab, plan: Plan, log: UndoLog) -> None:
        self.lab, self.plan, self.log = lab, plan, log
        self.engine = lab.service.backend.open_engine(lab.cluster)

    @classmethod
    async def create(cls, lab: SimulationLab, source: str = C, target: str = D) -> InstantMigration:
        task, lease = (
            await lab.service.start_move(make_migrate_request(lab, source, target)),
            await lab.service.leases.claim(lab.cluster.id),
        )
        assert lease is not None
        engine = lab.service.backend.open_engine(lab.cluster)
        lab.remove_claim()  # the executor would do that at the end
        return cls(lab, task.plan, UndoLog(Journal(lab.service.store.database, lease), engine, task.id))

    async def start(self) -> None:
        await shrink_forced_awareness_zones(self.log, self.engine, self.plan.forced)

    def move_nodes(self) -> None:
        for node in self.plan.nodes:
            self.lab.world.nodes[node.name].zone = node.to_zone or ""

    async def finish(self) -> str:
        """Apply the permanent settings, revert the temporary ones, and return the task's notes."""
        return "; ".join(
            (*await apply_final_zone_settings(self.log, self.engine, self.plan), *await self.log.revert_changes())
        )


def enable_forced_awareness(lab: SimulationLab, forced: str) -> None:
    lab.world.put_cluster_setting("persistent", AWARENESS_ATTRIBUTES, "zone")
    lab.world.put_cluster_setting("persistent", FORCED_ZONES, forced)


@pytest.mark.lab(nodes=6, zones=(A, B, C), replicas=2)
async def test_check_predicts_forced_zones_without_changing_them(lab: SimulationLab, wording) -> None:
    enable_forced_awareness(lab, BEFORE)
    report = await lab.service.check_move(make_migrate_request(lab))
    assert report.blocking == ()
    (finding,) = (candidate for candidate in report.findings if candidate.rule == "zone_ceiling")
    assert finding.severity is Severity.WARN
    assert {DURING, AFTER} <= set(finding.reason.split())
    assert finding.reason == wording
    assert lab.world.persistent[FORCED_ZONES] == BEFORE
    assert report.plan is not None
    assert report.plan.forced == ForcedZones((C,), (D,))
    assert report.forecast is not None
    assert report.forecast.waiting == 0, "every copy is eventually assigned"


@pytest.mark.parametrize(
    ("move", "lists"),
    [
        ((C, D), (BEFORE, DURING, AFTER)),
        ((C, A), (BEFORE, DURING, DURING)),
        ((f"{A},{B},{C}", f"{A},{B},{C},{D}"), (BEFORE, BEFORE, f"{BEFORE},{D}")),
    ],
)
async def test_old_forced_zone_is_removed_first_and_new_one_added_last(
    lab: SimulationLab, move: tuple[str, str], lists: tuple[str, str, str]
) -> None:
    """The result must be the same if the process crashes before or after any settings update."""
    enable_forced_awareness(lab, lists[0])
    mover, crash_points = await InstantMigration.create(lab, *move), set[object]()

    def crash_once(*point: str) -> None:
        if point not in crash_points:
            crash_points.add(point)
            raise Crash

    lab.fault = crash_once
    while True:
        try:
            await mover.start()
        except Crash:
            continue
        break
    assert lab.world.persistent[FORCED_ZONES] == lists[1]
    mover.move_nodes()
    notes = ""
    while True:
        try:
            notes = await mover.finish()
        except Crash:
            continue
        break
    assert lab.world.persistent == {AWARENESS_ATTRIBUTES: "zone", FORCED_ZONES: lists[2]}
    assert await mover.finish() == notes, "a crash before the task ends must not lose the note"
    assert "another client" not in notes
    assert len(crash_points) == 2 * (len({*lists}) - 1), "before and after each change"


@pytest.mark.lab(zones=(C,))
async def test_forced_zones_are_cleared_during_migration_of_single_zone_cluster(lab: SimulationLab) -> None:
    enable_forced_awareness(lab, C)
    mover = await InstantMigration.create(lab)
    await mover.start()
    assert lab.world.persistent[FORCED_ZONES] == ""
    mover.move_nodes()
    await mover.finish()
    assert lab.world.persistent[FORCED_ZONES] == D


@pytest.mark.parametrize("theirs", [AFTER, A, None], ids=["as_planned", "different", "removed"])
async def test_forced_zones_changed_by_another_client_are_preserved(
    lab: SimulationLab, theirs: str | None, wording
) -> None:
    enable_forced_awareness(lab, BEFORE)
    mover = await InstantMigration.create(lab)
    await mover.start()
    lab.world.put_cluster_setting("persistent", FORCED_ZONES, theirs)
    mover.move_nodes()
    notes = await mover.finish()
    assert lab.world.persistent.get(FORCED_ZONES) == theirs
    assert FORCED_ZONES in notes
    assert notes == wording


async def test_removed_forced_zones_setting_is_not_recreated(lab: SimulationLab) -> None:
    enable_forced_awareness(lab, BEFORE)
    mover = await InstantMigration.create(lab)
    lab.world.put_cluster_setting("persistent", FORCED_ZONES, None)
    await mover.start()
    mover.move_nodes()
    await mover.finish()
    assert lab.world.persistent == {AWARENESS_ATTRIBUTES: "zone"}


@pytest.mark.lab(zones=(A,))
@pytest.mark.parametrize(
    ("target", "theirs"),
    [
        (D, None),  # all nodes stay in one zone
        (SPREAD, "rack"),  # another client set a different attribute in the meantime
    ],
)
async def test_awareness_is_unchanged_for_single_zone_or_other_attribute(
    lab: SimulationLab, target: str, theirs: str | None
) -> None:
    mover = await InstantMigration.create(lab, A, target)
    lab.world.persistent |= {} if theirs is None else {AWARENESS_ATTRIBUTES: theirs}
    mover.move_nodes()
    await mover.finish()
    assert lab.world.persistent.get(AWARENESS_ATTRIBUTES) == theirs


@pytest.mark.lab(zones=(A,))
async def test_awareness_stays_disabled_if_nodes_did_not_move(lab: SimulationLab, wording) -> None:
    mover = await InstantMigration.create(lab, A, SPREAD)
    assert await mover.finish() == wording
    assert lab.world.persistent == {}


@pytest.mark.lab(zones=(A,))
async def test_zone_migration_enables_allocation_awareness_after_resuming_from_crash(
    lab: SimulationLab, wording
) -> None:
    mover, crash_points = await InstantMigration.create(lab, A, SPREAD), set[object]()
    mover.move_nodes()

    def crash_once(*point: str) -> None:
        if point not in crash_points:
            crash_points.add(point)
            raise Crash

    lab.fault = crash_once
    for _ in range(2):
        with pytest.raises(Crash):
            await mover.finish()
    assert await mover.finish() == wording
    assert lab.world.persistent == {AWARENESS_ATTRIBUTES: "zone"}


def count_allocatable_copies(copies: int, nodes: Sequence[str], forced: Sequence[str]) -> int:
    """Return how many copies of a shard the engine can allocate to data nodes in the given zones."""
    per_zone = -(-copies // len({*nodes, *forced}))
    return sum(min(count, per_zone) for count in Counter(nodes).values())


ZONES = st.sampled_from([A, B, C, D])


@pytest.mark.slow
@given(st.lists(ZONES, min_size=1, max_size=9), st.data(), st.integers(1, 6))
def test_forced_zones_never_reduce_allocatable_copies(zones: list[str], data: st.DataObject, copies: int) -> None:
    """Forced zones must not prevent any allocation at any point of a migration, even with one node down."""
    base_nodes = make_cluster("p" * 32, len(zones), (A,)).nodes
    where = dict(zip((node.name for node in base_nodes), zones, strict=True))
    forced = tuple(data.draw(st.lists(st.sampled_from(sorted({*zones})), unique=True, min_size=1)))
    target = data.draw(st.lists(ZONES, min_size=1, max_size=4, unique=True))
    nodes = [replace(node, zone=where[node.name]) for node in base_nodes]
    moves = plan_zone_changes(nodes, zones, target)
    end = where | moves
    change = ForcedZones(
        tuple(zone for zone in forced if zone not in end.values()),
        tuple(sorted({*end.values()} - {*zones} - {*forced})),
    )
    interim = change.get_interim_zones(forced)
    final = change.get_final_zones(forced, {*end.values()})
    assert final == change.get_final_zones(final, {*end.values()}), "after a crash, the result is the same"
    assert count_allocatable_copies(copies, [*end.values()], final) == count_allocatable_copies(
        copies, [*end.values()], ()
    )
    assert {*end.values(), *final} == {*end.values(), *interim}, "the number of zones is unchanged, so no copy moves"
    moments = [where]
    for mover in moves:
        moments.append(moments[-1] | {mover: moves[mover]})
    for at, mover in zip([where, *moments], [None, *moves, None], strict=True):
        present = [zone for name, zone in at.items() if name != mover]
        if present:
            assert count_allocatable_copies(copies, present, interim) == count_allocatable_copies(copies, present, ())
            assert count_allocatable_copies(copies, present, interim) >= count_allocatable_copies(
                copies, present, forced
            )
