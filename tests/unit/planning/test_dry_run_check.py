"""Tests that `shardlift check` forecasts each node's evacuation and verifies the forecast with the engine."""

import itertools
from pathlib import Path

import pytest

from shardlift.admission.checks.reports import CheckReport
from shardlift.cli.display.forecast import add_plan
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import make_stdout_console
from shardlift.errors import EngineError, RefusedError
from shardlift.model import Severity, Strategy
from shardlift.model.requests import UpgradeRequest
from shardlift.planning.allocation.deciders import list_objections
from shardlift.planning.allocation.state import build_allocation_state
from shardlift.planning.plan.dry_run import simulate_plan
from shardlift.planning.plan.planner import build_draft_plan
from shardlift.server.native.schemas.checks import CheckAnswer, ForecastDocument, PlanDocument
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.builder import build_world
from shardlift.simulator.deciders import find_allocation_blockers
from shardlift.simulator.entities import IndexSpec
from tests.support.clusters.fast_clock import FastClock
from tests.support.clusters.observations import make_rule_input
from tests.support.clusters.worlds import NEW, OLD, SimulationLab, make_cluster, open_lab

AWARE = "cluster.routing.allocation.awareness.attributes"


async def run_check(lab: SimulationLab, strategy: Strategy = Strategy.DRAIN) -> CheckReport:
    return await lab.service.check(UpgradeRequest(cluster_id=lab.cluster.id, image=NEW.id, strategy=strategy))


def get_evacuation_findings(report: CheckReport) -> list[tuple[Severity, str]]:
    return [(finding.severity, finding.reason) for finding in report.findings if finding.rule == "drain_can_end"]


async def test_check_forecasts_shard_moves_for_all_nodes_without_changing_cluster(lab: SimulationLab):
    report = await run_check(lab)
    assert get_evacuation_findings(report) == []
    assert report.plan is not None
    assert report.forecast is not None
    assert [node.name for node in report.forecast.nodes] == [node.name for node in report.plan.nodes]
    assert report.forecast.copies >= len(lab.world.copies)
    assert lab.world.effects == []
    assert not lab.world.persistent
    assert not lab.world.transient


async def test_pinned_index_blocks_upgrade_until_remedy_is_applied(fast_home: Path):
    key = "index.routing.allocation.require._name"
    async with open_lab(fast_home) as lab:
        for copy in list(lab.world.copies):
            if copy.index == "index-0" and not copy.primary:
                lab.world.copies.remove(copy)
        lab.world.rebuild_routing_table()
        index = lab.world.indices["index-0"]
        index.replicas, index.settings[key] = 0, lab.cluster.nodes[0].name
        report = await run_check(lab)
        assert report.plan is None
        assert report.forecast is not None
        assert {severity for severity, _ in get_evacuation_findings(report)} == {Severity.BLOCK}
        finding = next(candidate for candidate in report.findings if candidate.rule == "drain_can_end")
        assert f'PUT index-0/_settings {{"{key}": null}}' in finding.remedy
        with pytest.raises(RefusedError) as raised:
            await lab.submit_upgrade()
        assert finding in raised.value.findings
        del index.settings[key]
        assert (await run_check(lab)).plan is not None


async def test_check_warns_if_engine_rejects_shard_move_that_planner_allows(lab: SimulationLab, wording):
    report = await run_check(lab)
    assert report.forecast is not None
    full = report.forecast.first_moves[0].target
    # The disk fills up after the cluster was observed, so only the engine's response reveals it.
    world, engine = lab.world, lab.service.backend.open_engine
    observation = await engine(lab.cluster).observe()
    world.nodes[full].filler_bytes = world.nodes[full].disk_bytes
    stale = engine(lab.cluster)
    stale.observe = lambda **_more: _return_observation(observation)  # type: ignore[method-assign]
    lab.service.backend.open_engine = lambda _cluster: stale  # type: ignore[method-assign]
    report = await run_check(lab)
    findings = get_evacuation_findings(report)
    assert findings
    assert sorted({reason for _, reason in findings}) == wording
    assert {severity for severity, _ in findings} == {Severity.WARN}, "another copy of each shard is started"
    assert report.plan is not None


async def _return_observation(seen: object) -> object:
    return seen


async def test_check_only_warns_if_engine_is_unreachable(lab: SimulationLab):
    engine = lab.service.backend.open_engine(lab.cluster)

    async def raise_engine_error(_moves: object) -> object:
        raise EngineError("no node answers")

    engine.validate_moves = raise_engine_error  # type: ignore[method-assign]
    lab.service.backend.open_engine = lambda _cluster: engine  # type: ignore[method-assign]
    report = await run_check(lab)
    assert [severity for severity, _ in get_evacuation_findings(report)] == [Severity.WARN]
    assert report.plan is not None


async def test_check_report_converts_to_api_response(fast_home: Path):
    async with open_lab(fast_home) as lab:
        report = await run_check(lab)
    response = CheckAnswer.model_validate(report)
    assert response.forecast is not None
    assert response.forecast.ends
    assert len(response.forecast.nodes) == 3


def test_cli_prints_forecast_per_node_and_totals(capsys: pytest.CaptureFixture[str], wording):
    inputs = make_rule_input()
    plan = build_draft_plan(inputs)
    shown = [ForecastDocument.model_validate(simulate_plan(inputs, plan)), PlanDocument.model_validate(plan)]
    check = dict(zip(("forecast", "plan"), (document.model_dump(mode="json") for document in shown), strict=True))
    check |= {"strategy": "drain", "downtime": False, "elected_master": None}
    add_plan(OutputBuffer(make_stdout_console()), check).print()
    heading, *nodes, disk = capsys.readouterr().out.splitlines()
    assert heading == wording
    assert [line.split()[1] for line in nodes] == [node.name for node in plan.nodes]
    assert ("10 B" in nodes[0], "11%" in disk, "1000 B" in disk) == (True, True, True)
    assert [nodes[0], disk] == wording


INDEX_SETTINGS = [
    {},
    {"index.replication.type": "SEGMENT"},
    {"index.routing.allocation.total_shards_per_node": "2"},
    {"index.routing.allocation.require._name": "lab-1-ess-esn-2-1"},
    {"index.routing.allocation.include.zone": "zone-a"},
    {"index.routing.allocation.exclude._ip": "127.77.0.1,127.77.0.4"},
    {"index.routing.allocation.enable": "primaries"},
]


@pytest.mark.parametrize("own", INDEX_SETTINGS, ids=lambda settings: next(iter(settings), "none").rpartition(".")[2])
@pytest.mark.parametrize("aware", [False, True])
async def test_planner_and_simulator_allow_same_moves(own: dict[str, str], aware: bool):
    """The planner and the simulator implement the engine's deciders independently, so any difference is a bug."""
    cluster = make_cluster("p" * 32, 5, ("zone-a", "zone-b"))
    world = build_world(cluster, FastClock(100), indices=[IndexSpec("books", 3, 1, 2**30)])
    world.indices["books"].settings.update(own)
    if aware:
        world.persistent[AWARE] = "zone"
    for name in [node.name for node in cluster.nodes][1::2]:
        world.nodes[name].version = NEW.version
    world.nodes[cluster.nodes[2].name].filler_bytes = 90_000 * 2**20
    observation = await SimBackend(world, (OLD, NEW)).open_engine(cluster).observe()
    state = build_allocation_state(observation, cluster.nodes, (True, NEW.version))
    for copy, target in itertools.product(world.copies, state.nodes.values()):
        if target.name == copy.node:
            continue
        group = state.groups[copy.group]
        modeled = next(
            candidate for candidate in group.copies if candidate.node is not None and candidate.node.name == copy.node
        )
        planned = {objection.decider for objection in list_objections(state, modeled, target)}
        simulated = {
            blocker.decider
            for blocker in find_allocation_blockers(world, copy, world.nodes[target.name])
            if blocker.verdict == "NO"
        }
        assert planned == simulated, (copy.group, copy.primary, copy.node, target.name)
