"""A simulated Elasticsearch cluster that is lost after a snapshot, and replaced by an empty one."""

import json
import shlex
from collections.abc import Iterable

import pytest

from shardlift.engine.calls import Call
from shardlift.model import EngineKind
from shardlift.model.cluster_objects import ObjectKind
from shardlift.model.restore import RestoreOptions, RestoreReport
from shardlift.model.values.renaming import RenamePattern
from shardlift.simulator import global_state, snapshots
from shardlift.simulator.builder import make_sim_image
from shardlift.simulator.rest_api import respond
from tests.support.clusters.restores import SNAPSHOT
from tests.support.clusters.worlds import Crash, SimulationLab

_IMAGES = tuple(make_sim_image(version, EngineKind.ELASTICSEARCH) for version in ("8.18.0", "8.19.0"))
ELASTICSEARCH_LAB = {"indices": 0, "images": _IMAGES, "runs": _IMAGES[0]}


def replace_with_empty_cluster(lab: SimulationLab, *, is_read_only: bool = True) -> None:
    """Keep only the nodes, and the repository with its snapshots."""
    world = lab.world
    world.advance()
    for name in [*world.indices]:
        world.delete_index(name)
    for kind in ObjectKind:
        global_state.get_store(world, kind).clear()
    for state in (world.persistent, world.transient, world.surroundings.deletions):
        state.clear()
    global_state.add_built_in_objects(world)
    snapshots.share_repository(world, world, is_read_only=is_read_only)


async def restore(lab: SimulationLab, indices: str = "", *, global_state: bool = False) -> RestoreReport:
    options = RestoreOptions(global_state=global_state, confirm=lab.cluster.name)
    started = await lab.service.restores.start_restore(
        await lab.reload_cluster(), SNAPSHOT, indices=indices, renaming=RenamePattern(), options=options
    )
    await lab.clock.sleep(60)
    lab.world.advance()
    return started.report


async def kill_global_restore(lab: SimulationLab, when: str, request: str, indices: str = "") -> None:
    def kill(*point: str) -> None:
        if point[:2] == (when, request):
            raise Crash

    lab.fault = kill
    with pytest.raises(Crash):
        await restore(lab, indices, global_state=True)
    lab.fault = lambda *_: None


async def paste(lab: SimulationLab, commands: Iterable[str]) -> None:
    """Send printed requests to the cluster, and run printed restores."""
    for printed in commands:
        if printed.startswith("shardlift snapshot restore "):
            option, indices, *others = shlex.split(printed)[5:]
            assert (option, {*others} - {"--global-state"}) == ("--indices", set())
            await restore(lab, indices, global_state=bool(others))
        else:
            method, path, *body = printed.split(" ", 2)
            respond(lab.world, Call(method, f"/{path}", body=json.loads(body[0]) if body else None))
