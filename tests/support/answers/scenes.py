"""Registry of scenes: test scenarios that set up a cluster, call Shardlift's client and check the results.

The same code runs on real nodes, where it is recorded, and in `make test` against the recorded responses. Use the least
privileged account with which Shardlift makes the call: `reader` for `check URL`, `upgrader` for tasks, `restorer` for
recovery, `manager` for the shardlift_restore role, `comparer` for samples, and otherwise `admin`.
"""

from collections.abc import Awaitable, Callable, Iterable

from tests.support.answers import (
    cluster_scenes,
    index_scenes,
    restore_scenes,
    sample_scenes,
    snapshot_scenes,
    system_index_scenes,
)
from tests.support.answers.recording import Exchange
from tests.support.answers.scene_context import RecordingCluster, SceneContext, open_live_context

SCENES: dict[str, Callable[[SceneContext], Awaitable[None]]] = {
    name.removeprefix("scene_"): scene
    for module in (cluster_scenes, index_scenes, snapshot_scenes, restore_scenes, sample_scenes, system_index_scenes)
    for name, scene in vars(module).items()
    if name.startswith("scene_")
}


async def record_scenes(cluster: RecordingCluster, names: Iterable[str] = SCENES) -> dict[str, list[Exchange]]:
    """Run the scenarios on real nodes and return their requests and responses, omitting scenarios that sent none."""
    recorded: dict[str, list[Exchange]] = {name: [] for name in names}
    for name, exchanges in recorded.items():
        async with open_live_context(cluster, exchanges) as stage:
            await SCENES[name](stage)
    return {name: exchanges for name, exchanges in recorded.items() if exchanges}
