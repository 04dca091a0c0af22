"""Tests for the cluster settings that a zone migration changes.

A migration updates the forced zones, and enables zone awareness if it spreads the nodes across zones.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardlift.execution.cluster_settings import end_zones, hold_zones
from shardlift.execution.undo_log import UndoLog
from shardlift.model import AWARE_OF, ForcedZones, Plan, Severity
from shardlift.model.requests import MigrateRequest
from shardlift.planning.plan.zone_changes import spread
from shardlift.store.journal import Journal
from tests.support.clusters.worlds import Crash, Lab, make_cluster

VIRTUAL_TIME = True
FORCED_ZONES = "cluster.routing.allocation.awareness.force.zone.values"
A, B, C, D = "zone-a", "zone-b", "zone-c", "zone-d"
BEFORE, DURING, AFTER = f"{A},{B},{C}", f"{A},{B}", f"{A},{B},{D}"
SPREAD = f"{A},{B},{C}"
pytestmark = pytest.mark.lab(nodes=6, zones=(A, B, C))


def migrate(lab: Lab, source: str = C, target: str = D) -> MigrateRequest:
    return MigrateRequest(lab.cluster.id, source, target)


class Move:
    """A zone migration that skips the sub-steps and places the nodes in their new zones immediately."""

    def __init__(self, lab: Lab, plan: Plan, log: UndoLog) -> None:
        self.lab, self.plan, self.log = lab, plan, log
        self.engine = lab.service.backend.engine(lab.cluster)

    @classmethod
    async def of(cls, lab: Lab, source: str = C, target: str = D) -> Move:
        task, lease = (
            await lab.service.move(migrate(lab, source, target)),
            await lab.service.leases.claim(lab.cluster.id),
        )
        assert lease is not None
        engine = lab.service.backend.engine(lab.cluster)
        return cls(lab, task.plan, UndoLog(Journal(lab.service.store.database, lease), engine, task.id))

    async def begin(self) -> None:
        await hold_zones(self.log, self.engine, self.plan.forced)

    def take_place(self) -> None:
        for node in self.plan.nodes:
            self.lab.world.nodes[node.name].zone = node.to_zone or ""

    async def end(self) -> str:
        """Apply the permanent settings, revert the temporary ones, and return the task's notes."""
        return "; ".join((*await end_zones(self.log, self.engine, self.plan), *await self.log.restore()))


def aware(lab: Lab, forced: str) -> None:
    lab.world.put_cluster_setting("persistent", AWARE_OF, "zone")
    lab.world.put_cluster_setting("persistent", FORCED_ZONES, forced)


@pytest.mark.lab(nodes=6, zones=(A, B, C), replicas=2)
async def test_a_check_predicts_the_list_and_changes_nothing(lab: Lab) -> None:
    aware(lab, BEFORE)
    report = await lab.service.check_move(migrate(lab))
    assert report.blocking == ()
    (finding,) = (one for one in report.findings if one.rule == "zone_ceiling")
    assert finding.severity is Severity.WARN
    assert finding.reason == f"the forced zones will be {DURING} during the move and {AFTER} after it"
    assert lab.world.persistent[FORCED_ZONES] == BEFORE
    assert report.plan is not None
    assert report.plan.forced == ForcedZones((C,), (D,))
    assert report.forecast is not None
    assert report.forecast.waiting == 0, "each copy has a place in the end"


@pytest.mark.parametrize(
    ("move", "lists"),
    [
        ((C, D), (BEFORE, DURING, AFTER)),
        ((C, A), (BEFORE, DURING, DURING)),
        ((f"{A},{B},{C}", f"{A},{B},{C},{D}"), (BEFORE, BEFORE, f"{BEFORE},{D}")),
    ],
)
async def test_the_old_zone_leaves_the_list_first_and_the_new_zone_joins_it_last(
    lab: Lab, move: tuple[str, str], lists: tuple[str, str, str]
) -> None:
    """The result must be the same if the process crashes before or after any settings update."""
    aware(lab, lists[0])
    mover, met = await Move.of(lab, *move), set[object]()

    def crash_once(*point: str) -> None:
        if point not in met:
            met.add(point)
            raise Crash

    lab.fault = crash_once
    while True:
        try:
            await mover.begin()
        except Crash:
            continue
        break
    assert lab.world.persistent[FORCED_ZONES] == lists[1]
    mover.take_place()
    said = ""
    while True:
        try:
            said = await mover.end()
        except Crash:
            continue
        break
    assert lab.world.persistent == {AWARE_OF: "zone", FORCED_ZONES: lists[2]}
    assert "another client" not in said
    assert len(met) == 2 * (len({*lists}) - 1), "before and after each change"


@pytest.mark.lab(zones=(C,))
async def test_the_list_is_empty_while_the_only_forced_zone_moves(lab: Lab) -> None:
    aware(lab, C)
    mover = await Move.of(lab)
    await mover.begin()
    assert lab.world.persistent[FORCED_ZONES] == ""
    mover.take_place()
    await mover.end()
    assert lab.world.persistent[FORCED_ZONES] == D


@pytest.mark.parametrize("theirs", [AFTER, A, None])
async def test_the_list_of_someone_else_stays(lab: Lab, theirs: str | None) -> None:
    aware(lab, BEFORE)
    mover = await Move.of(lab)
    await mover.begin()
    lab.world.put_cluster_setting("persistent", FORCED_ZONES, theirs)
    mover.take_place()
    said = await mover.end()
    assert lab.world.persistent.get(FORCED_ZONES) == theirs
    if theirs == AFTER:
        assert said == f"{FORCED_ZONES} is now {AFTER}"
    else:
        assert "another client" in said
        assert "is now" not in said


async def test_shardlift_makes_no_new_list_if_someone_removed_it(lab: Lab) -> None:
    aware(lab, BEFORE)
    mover = await Move.of(lab)
    lab.world.put_cluster_setting("persistent", FORCED_ZONES, None)
    await mover.begin()
    mover.take_place()
    await mover.end()
    assert lab.world.persistent == {AWARE_OF: "zone"}


@pytest.mark.lab(zones=(A,))
@pytest.mark.parametrize(
    ("target", "theirs"),
    [
        (D, None),  # all nodes stay in one zone
        (SPREAD, "rack"),  # another client set a different attribute in the meantime
    ],
)
async def test_awareness_stays_as_it_is(lab: Lab, target: str, theirs: str | None) -> None:
    mover = await Move.of(lab, A, target)
    lab.world.persistent |= {} if theirs is None else {AWARE_OF: theirs}
    mover.take_place()
    await mover.end()
    assert lab.world.persistent.get(AWARE_OF) == theirs


@pytest.mark.lab(zones=(A,))
async def test_awareness_stays_off_if_the_nodes_are_in_other_zones(lab: Lab) -> None:
    mover = await Move.of(lab, A, SPREAD)
    assert f"zone awareness remains disabled: data nodes are only in {A}" in await mover.end()
    assert lab.world.persistent == {}


@pytest.mark.lab(zones=(A,))
async def test_awareness_is_on_after_crashes_too(lab: Lab) -> None:
    mover, met = await Move.of(lab, A, SPREAD), set[object]()
    mover.take_place()

    def crash_once(*point: str) -> None:
        if point not in met:
            met.add(point)
            raise Crash

    lab.fault = crash_once
    for _ in range(2):
        with pytest.raises(Crash):
            await mover.end()
    assert "another client" not in await mover.end()
    assert lab.world.persistent == {AWARE_OF: "zone"}


def room(copies: int, nodes: Sequence[str], forced: Sequence[str]) -> int:
    """Return how many copies of a shard the engine can allocate to data nodes in the given zones."""
    most = -(-copies // len({*nodes, *forced}))
    return sum(min(count, most) for count in Counter(nodes).values())


ZONES = st.sampled_from([A, B, C, D])


@given(st.lists(ZONES, min_size=1, max_size=9), st.data(), st.integers(1, 6))
def test_the_list_never_costs_a_copy_its_place(zones: list[str], data: st.DataObject, copies: int) -> None:
    """Forced zones must not prevent any allocation at any point of a migration, even with one node down."""
    made = make_cluster("p" * 32, len(zones), (A,)).nodes
    where = dict(zip((node.name for node in made), zones, strict=True))
    forced = tuple(data.draw(st.lists(st.sampled_from(sorted({*zones})), unique=True, min_size=1)))
    target = data.draw(st.lists(ZONES, min_size=1, max_size=4, unique=True))
    nodes = [replace(node, zone=where[node.name]) for node in made]
    moves = spread(nodes, target)
    end = where | moves
    change = ForcedZones(
        tuple(zone for zone in forced if zone not in end.values()),
        tuple(sorted({*end.values()} - {*zones} - {*forced})),
    )
    held = change.during(forced)
    final = change.after(forced, {*end.values()})
    assert final == change.after(final, {*end.values()}), "after a crash, the result is the same"
    assert room(copies, [*end.values()], final) == room(copies, [*end.values()], ())
    assert {*end.values(), *final} == {*end.values(), *held}, "the number of zones stays, so no copy moves"
    moments = [where]
    for mover in moves:
        moments.append(moments[-1] | {mover: moves[mover]})
    for at, mover in zip([where, *moments], [None, *moves, None], strict=True):
        present = [zone for name, zone in at.items() if name != mover]
        if present:
            assert room(copies, present, held) == room(copies, present, ())
            assert room(copies, present, held) >= room(copies, present, forced)
