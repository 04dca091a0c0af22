"""Hand-picked rollback trials: a crash after each sub-step, and manual node starts at critical moments."""

import random
from pathlib import Path
from typing import Any

import pytest

from shardlift.model import Strategy, SubStep
from shardlift.simulator.builder import make_sim_image
from tests.support.clusters.trials import template
from trials.recovery.scenario import RecoveryScenario, RequestedAction, make_step_crashes
from trials.recovery.trial import RecoveryTrial
from trials.scenario import ScenarioFault, ScenarioIndex, ScenarioNode, TriggeredFault
from trials.trial import TrialResult
from trials.virtual_time import run_in_virtual_time

__all__ = ["template"]

DATA, MASTER_DATA = ScenarioNode(("data",), "zone-a", 2.0), ScenarioNode(("cluster_manager", "data"), "zone-a", 2.0)
KILLED = ScenarioFault(0, "killed", for_s=30)
MANUAL_START, BRIEF_MANUAL_START = (
    ScenarioFault(0, "a person starts"),
    ScenarioFault(0, "a person starts", value="briefly", for_s=15),
)


def run_rollback_trial(template: Path, *mishaps: TriggeredFault, **overrides: Any) -> TrialResult:
    """Upgrade and roll back a two-node cluster without replicas. The two versions can form a mixed cluster."""
    options = {
        "nodes": (DATA, MASTER_DATA),
        "wishes": (RequestedAction.UPGRADE, RequestedAction.ROLLBACK),
        "strategy": Strategy.IN_PLACE,
    } | overrides
    scenario = RecoveryScenario(
        seed=1,
        indices=(ScenarioIndex("index-0", 2, 0, 1),),
        writes_every_s=1.0,
        target=make_sim_image("2.19.5"),
        mishaps=mishaps,
        hooked=True,
        **options,
    )

    async def run_scenario() -> TrialResult:
        return await RecoveryTrial(scenario, template.parent, template).run()

    random.seed(1)
    verdict = run_in_virtual_time(run_scenario())
    assert not verdict.violations, "\n".join(verdict.transcript)
    return verdict


def schedule_faults(event: str, points: int, *faults: ScenarioFault) -> list[TriggeredFault]:
    return [TriggeredFault(event, 0, points, fault) for fault in faults]


def test_upgrade_and_rollback_survive_crash_after_each_sub_step(template: Path) -> None:
    verdict = run_rollback_trial(template, *make_step_crashes(RequestedAction.UPGRADE, RequestedAction.ROLLBACK))
    assert (verdict.outcome, verdict.kills, verdict.retries) == ("rollback", 2 * len(SubStep), 0)


@pytest.mark.slow
def test_inconsistent_rollback_data_is_saved_again(template: Path) -> None:
    assert (
        run_rollback_trial(template, *schedule_faults("upgrade 6", 0, BRIEF_MANUAL_START, KILLED)).outcome == "rollback"
    )


@pytest.mark.slow
def test_stopping_manually_started_node_does_not_change_rollback_point(template: Path) -> None:
    assert run_rollback_trial(template, *schedule_faults("host.switch", 0, MANUAL_START, KILLED)).outcome == "rollback"


@pytest.mark.slow
def test_rollback_restores_all_nodes_again_after_mixed_version_start(template: Path) -> None:
    assert (
        run_rollback_trial(
            template, *schedule_faults("host.return", 1, BRIEF_MANUAL_START, KILLED), nodes=(MASTER_DATA, DATA, DATA)
        ).outcome
        == "rollback"
    )


@pytest.mark.slow
def test_automatic_rollback_does_not_discard_new_writes(template: Path) -> None:
    mishaps = (
        *schedule_faults("upgrade 9", 0, ScenarioFault(0, "node does not start", "node-1", for_s=1)),
        *schedule_faults("host.return", 0, BRIEF_MANUAL_START, KILLED),
    )
    assert (
        run_rollback_trial(template, *mishaps, nodes=(MASTER_DATA,), wishes=(RequestedAction.UPGRADE,)).outcome
        == "rollback"
    )


@pytest.mark.slow
def test_finalize_is_rejected_after_partial_rollback(template: Path) -> None:
    mishaps = (
        *schedule_faults("rollback 6", 0, ScenarioFault(0, "kept tree damaged", "node-1")),
        *schedule_faults(
            "rollback ends", 0, ScenarioFault(0, "a person starts", "node-2"), ScenarioFault(5, "finalize")
        ),
    )
    verdict = run_rollback_trial(template, *mishaps, nodes=(ScenarioNode(("ingest",), "zone-a", 2.0), MASTER_DATA))
    assert verdict.outcome == "rollback"
    assert any("may still need its rollback data" in line for line in verdict.transcript)


@pytest.mark.slow
def test_rollback_of_cluster_without_indices(template: Path) -> None:
    verdict = run_rollback_trial(
        template, *schedule_faults("upgrade 0", 0, ScenarioFault(0, "index deleted", "index-0"))
    )
    assert "FAULT index deleted index-0" in "\n".join(verdict.transcript)
    assert verdict.outcome == "rollback"
