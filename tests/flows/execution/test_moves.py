"""Tests for zone migrations, node replacements and restarts."""

from collections import Counter
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardlift.errors import BusyError, NotFoundError, RefusedError, UsageError
from shardlift.model import CopyState, InstanceType, SubStep, TaskKind, TaskStatus
from shardlift.model.requests import MigrateRequest, ReplaceRequest, RestartRequest
from shardlift.planning.plan.zone_changes import plan_zone_changes
from shardlift.store.journal import Journal
from tests.support.clusters.worlds import NEW, SimulationLab, make_cluster
from tests.support.tasks.node_moves import assert_moved

VIRTUAL_TIME = True
A, B, C = "zone-a", "zone-b", "zone-c"


def make_migrate_request(lab: SimulationLab, source: str = A, target: str = C, **options: str) -> MigrateRequest:
    return MigrateRequest(lab.cluster.id, source, target, **options)  # type: ignore[arg-type]


@pytest.mark.lab(nodes=3, zones=(A,))
async def test_invalid_request_is_reported_even_if_cluster_is_busy(lab: SimulationLab, wording) -> None:
    await lab.service.start_move(make_migrate_request(lab))
    with pytest.raises(NotFoundError) as caught:
        await lab.service.start_move(make_migrate_request(lab, target="zone-x"))
    assert (caught.value.field, caught.value.value) == ("target_az", "zone-x")
    assert "SHARDLIFT_ZONES" in (caught.value.remedy or "")
    assert A not in (caught.value.remedy or ""), "the remedy lists only other zones"
    with pytest.raises(UsageError) as raised:
        await lab.service.start_move(make_migrate_request(lab, target=A))
    assert (raised.value.field, raised.value.value) == ("target_az", A)
    assert raised.value.message == wording
    with pytest.raises(UsageError) as raised:
        await lab.service.start_move(RestartRequest(lab.cluster.id, "role", "warm"))
    assert (raised.value.field, raised.value.value) == ("value", "warm")
    with pytest.raises(NotFoundError) as raised:
        await lab.service.start_move(ReplaceRequest(lab.cluster.id, "nobody"))
    assert (raised.value.field, raised.value.value) == ("node", "nobody")
    with pytest.raises(BusyError):
        await lab.service.start_move(make_migrate_request(lab))


async def test_node_is_evacuated_before_replacement(lab: SimulationLab) -> None:
    name = lab.cluster.nodes[1].name
    task = await lab.service.start_move(ReplaceRequest(lab.cluster.id, lab.cluster.nodes[1].id))
    assert (task.kind, task.total, task.plan.nodes[0].drained) == (TaskKind.REPLACING, (name,), True)
    await lab.run_tasks()
    await assert_moved(lab, task)
    assert lab.list_affected_nodes("set aside") == [name]


@pytest.mark.slow
@pytest.mark.lab(indices=60, rejoin_timeout_s=90)
async def test_replacement_without_migration_recovers_from_other_copies(lab: SimulationLab, wording) -> None:
    """Shard recovery may exceed the rejoin timeout as long as it makes progress."""
    node = lab.cluster.nodes[1]
    request = ReplaceRequest(lab.cluster.id, node.name, migrate_data=False)
    report = await lab.service.check_move(request)
    assert [(finding.rule, finding.subject) for finding in report.findings] == [("dead_node_is_down", node.name)]
    assert report.forecast is not None
    (forecast,) = report.forecast.nodes
    assert (forecast.waiting, forecast.rebuilt > 0) == (0, True), "no copy stays on its disk"
    task = await lab.service.start_move(request)
    assert (task.plan.nodes[0].drained, task.plan.nodes[0].fresh_data) == (False, True)
    await lab.run_tasks()
    done = await assert_moved(lab, task)
    assert lab.world.list_node_copies(node.name)
    assert done.get_node_steps(task.total[0])[SubStep.DATA_MIGRATION].desc == wording
    row = done.get_node_steps(task.total[0])[SubStep.CLUSTER_REJOIN]
    assert (row.end - row.begin).total_seconds() > 90  # type: ignore[operator]


@pytest.mark.lab(replicas=0)
async def test_last_shard_copy_blocks_replacement_without_migration(lab: SimulationLab) -> None:
    holder = next(node for node in lab.cluster.nodes if lab.world.list_node_copies(node.name))
    with pytest.raises(RefusedError) as refused:
        await lab.service.start_move(ReplaceRequest(lab.cluster.id, holder.id, migrate_data=False))
    assert "last_started_copy" in {finding.rule for finding in refused.value.findings}
    await lab.service.start_move(ReplaceRequest(lab.cluster.id, holder.id))


async def test_dead_node_can_be_replaced(lab: SimulationLab) -> None:
    node = lab.cluster.nodes[2]
    lab.world.kill_node(node.name)
    await lab.clock.sleep(200)
    for migrate_data in (False, True):
        report = await lab.service.check_move(ReplaceRequest(lab.cluster.id, node.id, migrate_data=migrate_data))
        assert report.plan is not None, report.blocking
        assert "dead_node_is_down" not in {finding.rule for finding in report.findings}
        assert (report.plan.nodes[0].repair, report.plan.nodes[0].drained) == (True, False), "no copy can leave it"
    task = await lab.service.start_move(ReplaceRequest(lab.cluster.id, node.id))
    await lab.run_tasks()
    await assert_moved(lab, task)
    assert lab.world.nodes[node.name].is_active_member


@pytest.mark.slow
async def test_restart_keeps_node_id_and_shards(lab: SimulationLab) -> None:
    before = {name: (node.node_id, node.pid) for name, node in lab.world.nodes.items()}
    task = await lab.service.start_move(RestartRequest(lab.cluster.id))
    assert (task.kind, len(task.total)) == (TaskKind.REBOOTING, 3)
    states = set[CopyState]()
    lab.fault = lambda *_point: states.update(copy.state for copy in lab.world.copies)
    await lab.run_tasks()
    await assert_moved(lab, task)
    assert CopyState.RELOCATING not in states, "shards with a replica are not relocated"
    assert {effect for effect, _ in lab.world.effects} == {"stop", "start"}
    for name, node in lab.world.nodes.items():
        assert node.node_id == before[name][0]
        assert node.pid != before[name][1]


@pytest.mark.lab(zones=(A, B, C))
async def test_restart_selects_nodes_by_id_or_zone(lab: SimulationLab) -> None:
    first = lab.cluster.nodes[0]
    for kind, value, names in (
        ("node", first.id, {first.name}),
        ("az", f"{A},{B}", {node.name for node in lab.cluster.nodes if node.zone != C}),
    ):
        report = await lab.service.check_move(RestartRequest(lab.cluster.id, kind, value))
        assert report.plan is not None
        assert {node.name for node in report.plan.nodes} == names


@pytest.mark.lab(replicas=0)
async def test_unmovable_last_shard_copy_blocks_restart(lab: SimulationLab) -> None:
    lab.world.put_index_setting("index-0", "index.routing.allocation.enable", "none")
    with pytest.raises(RefusedError) as raised:
        await lab.service.start_move(RestartRequest(lab.cluster.id))
    assert {finding.rule for finding in raised.value.findings} == {"allocation_enabled", "drain_can_end"}


@pytest.mark.lab(zones=(A, B, C))
async def test_invalid_move_request_reports_field(lab: SimulationLab) -> None:
    service = lab.service
    for request, field in (
        (make_migrate_request(lab, "no such", B), "source_az"),
        (make_migrate_request(lab, "zone-x", B), "source_az"),
        (make_migrate_request(lab, A, A), "target_az"),
        (make_migrate_request(lab, A, "b!"), "target_az"),
        (make_migrate_request(lab, A, B, inst_type="ess-warm"), "inst_type"),
        (make_migrate_request(lab, A, B, inst_type="ess-cold"), "source_az"),
        (make_migrate_request(lab, f"{A},{B}", C), "source_az"),
        (make_migrate_request(lab, A, f"{A},{B},{C}", migrate_type="multi_az_change"), "target_az"),
    ):
        with pytest.raises(UsageError) as error:
            await service.start_move(request)
        assert (error.value.field, bool(error.value.remedy)) == (field, True), request
    with pytest.raises(NotFoundError):
        await service.start_move(ReplaceRequest(lab.cluster.id, "nobody"))
    for restart in (RestartRequest(lab.cluster.id, "role", "warm"), RestartRequest(lab.cluster.id, "node", "x")):
        with pytest.raises(UsageError) as error:
            await service.start_move(restart)
        assert error.value.field == "value"


@pytest.mark.lab(zones=(A, B))
async def test_migration_to_unconfigured_zone_is_rejected(lab: SimulationLab, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(type(lab.service.settings), "zone_names", frozenset({A, B}))
    with pytest.raises(NotFoundError) as raised:
        await lab.service.start_move(make_migrate_request(lab, A, C))
    assert (raised.value.field, raised.value.value) == ("target_az", C)


async def test_busy_or_partially_upgraded_cluster_rejects_restart_or_migration(lab: SimulationLab, wording) -> None:
    task = await lab.service.start_move(RestartRequest(lab.cluster.id))
    with pytest.raises(BusyError, match="REBOOTING"):
        await lab.service.start_move(make_migrate_request(lab))
    await lab.service.abort(task.id)
    ended = await lab.run_tasks()
    assert ended.status is TaskStatus.FAILED
    assert ended.completed == ()
    assert ended.fail_message == wording
    lease = await lab.service.leases.claim(lab.cluster.id)
    assert lease is not None
    await Journal(lab.service.store.database, lease).record_node_image(lab.cluster.nodes[0].id, NEW.id, None)
    await lab.service.leases.release(lease)
    with pytest.raises(RefusedError) as raised:
        await lab.service.start_move(RestartRequest(lab.cluster.id))
    assert raised.value.message == wording


@pytest.mark.slow
@given(
    st.lists(st.sampled_from([A, B, C, "zone-d"]), min_size=1, max_size=12),
    st.lists(st.sampled_from([A, B, C, "zone-d"]), min_size=1, max_size=4, unique=True),
    st.lists(st.sampled_from(list(InstanceType)), min_size=12, max_size=12),
)
def test_nodes_are_spread_evenly_with_fewest_moves(
    zones: list[str], target: list[str], types: list[InstanceType]
) -> None:
    base = make_cluster("p" * 32, len(zones), (A,)).nodes
    nodes = [replace(node, zone=zone, instance_type=kind) for node, zone, kind in zip(base, zones, types, strict=False)]
    moves = plan_zone_changes(nodes, zones, target)
    for kind in InstanceType:
        same_type = [node for node in nodes if node.instance_type is kind]
        after = Counter(moves.get(node.name, node.zone) for node in same_type)
        assert {*after} <= {*target}
        counts = [after[zone] for zone in target]
        assert max(counts) - min(counts) <= 1
        now = Counter(node.zone for node in same_type)
        least, odd = divmod(len(same_type), len(target))
        wanted = sorted((now[zone] for zone in target), reverse=True)
        stay = sum(min(count, least + (at < odd)) for at, count in enumerate(wanted))
        assert sum(node.name in moves for node in same_type) == len(same_type) - stay
    assert all(moves[node.name] != node.zone for node in nodes if node.name in moves)


async def test_replacement_is_refused_beside_dangling_index(lab: SimulationLab) -> None:
    lab.world.dangling = ("ghost",)
    with pytest.raises(RefusedError) as refusal:
        await lab.service.start_move(ReplaceRequest(lab.cluster.id, lab.cluster.nodes[0].name))
    assert [finding.rule for finding in refusal.value.findings] == ["dangling_indices"]
