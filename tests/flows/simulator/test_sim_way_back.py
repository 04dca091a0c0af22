"""Hand-picked rollback trials: a crash after each sub-step, and manual node starts at critical moments."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

from shardlift.model import Strategy, SubStep
from shardlift.simulator.build import sim_image
from tests.support.clusters.trials import template
from trials.scenario import Fault, IndexDraw, Mishap, NodeDraw
from trials.time import run_virtual
from trials.trial import Verdict
from trials.way_back.scenario import WayBackScenario, Wish, crashes
from trials.way_back.trial import WayBackTrial

__all__ = ["template"]

DATA, BOTH = NodeDraw(("data",), "zone-a", 2.0), NodeDraw(("cluster_manager", "data"), "zone-a", 2.0)
AWAY = Fault(0, "killed", for_s=30)
STARTS, BRIEFLY = Fault(0, "a person starts"), Fault(0, "a person starts", value="briefly", for_s=15)


def played(template: Path, *mishaps: Mishap, **more: Any) -> Verdict:
    """Upgrade and roll back a two-node cluster without replicas. The two versions can form a mixed cluster."""
    given = {"nodes": (DATA, BOTH), "wishes": (Wish.UPGRADE, Wish.ROLLBACK), "strategy": Strategy.IN_PLACE} | more
    scenario = WayBackScenario(
        seed=1,
        indices=(IndexDraw("index-0", 2, 0, 1),),
        writes_every_s=1.0,
        target=sim_image("2.19.5"),
        mishaps=mishaps,
        hooked=True,
        **given,
    )

    async def play() -> Verdict:
        return await WayBackTrial(scenario, template.parent, template).run()

    random.seed(1)
    verdict = run_virtual(play())
    assert not verdict.violations, "\n".join(verdict.transcript)
    return verdict


def at(event: str, points: int, *faults: Fault) -> list[Mishap]:
    return [Mishap(event, 0, points, fault) for fault in faults]


def test_a_crash_after_each_sub_step_of_an_upgrade_and_its_rollback(template: Path) -> None:
    verdict = played(template, *crashes(Wish.UPGRADE, Wish.ROLLBACK))
    assert (verdict.outcome, verdict.kills, verdict.retries) == ("rollback", 2 * len(SubStep), 0)


def test_trees_of_different_stops_are_kept_anew(template: Path) -> None:
    assert played(template, *at("upgrade 6", 0, BRIEFLY, AWAY)).outcome == "rollback"


def test_a_second_stop_does_not_move_the_time_since_which_a_rollback_loses_writes(template: Path) -> None:
    assert played(template, *at("host.switch", 0, STARTS, AWAY)).outcome == "rollback"


def test_all_nodes_return_anew_if_old_and_new_ones_have_met(template: Path) -> None:
    assert played(template, *at("host.return", 1, BRIEFLY, AWAY), nodes=(BOTH, DATA, DATA)).outcome == "rollback"


def test_only_an_operator_drops_what_was_written_in_the_middle_of_an_automatic_rollback(template: Path) -> None:
    mishaps = (
        *at("upgrade 9", 0, Fault(0, "node does not start", "node-1", for_s=1)),
        *at("host.return", 0, BRIEFLY, AWAY),
    )
    assert played(template, *mishaps, nodes=(BOTH,), wishes=(Wish.UPGRADE,)).outcome == "rollback"


def test_finalize_is_refused_while_only_some_nodes_have_returned(template: Path) -> None:
    mishaps = (
        *at("rollback 6", 0, Fault(0, "kept tree damaged", "node-1")),
        *at("rollback ends", 0, Fault(0, "a person starts", "node-2"), Fault(5, "finalize")),
    )
    verdict = played(template, *mishaps, nodes=(NodeDraw(("ingest",), "zone-a", 2.0), BOTH))
    assert verdict.outcome == "rollback"
    assert any("may still need its rollback data" in line for line in verdict.transcript)


def test_a_rollback_of_a_cluster_without_indices_violates_nothing(template: Path) -> None:
    verdict = played(template, *at("upgrade 0", 0, Fault(0, "index deleted", "index-0")))
    assert "FAULT index deleted index-0" in "\n".join(verdict.transcript)
    assert verdict.outcome == "rollback"
