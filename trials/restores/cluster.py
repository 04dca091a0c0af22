"""An OpenSearch cluster with four series and three single indices, whose ISM policies run for weeks."""

import random

from shardlift.model import IndexBody
from shardlift.model.cluster_objects import Body
from shardlift.model.ism import ISM_OFF, ISM_ROLLOVER_ALIAS
from shardlift.simulator import ism, lifecycle
from shardlift.simulator.index_creation import SHARDS, create_index
from shardlift.simulator.world import SimWorld
from trials.ism_policies import SHRINK, State, build_policy

DAY_S = 86_400
RETENTION_DAYS = 12
"""No policy of a series deletes a younger index."""

_RUNS_A_DAY = 24
_STREAM = "nginx"


async def create_indices(world: SimWorld, rng: random.Random) -> None:
    """Create the policies and their indices. A policy for `*` with the lowest priority deletes after three days."""
    create_index(world, IndexBody("customers"))  # it is older than every template
    await world.clock.sleep(1)
    retention = f"{RETENTION_DAYS}d"
    hot: State = ([{"rollover": {"min_index_age": f"{rng.randint(2, 6)}d"}}], {})
    merge: Body = {"force_merge": {"max_num_segments": 1}}
    series: dict[str, State] = {
        "app": ([merge], {"min_index_age": retention}),
        "audit": ([SHRINK], {"min_index_age": retention}),
        "metrics": ([{"read_only": {}}], {"min_state_age": retention}),
        _STREAM: ([merge], {rng.choice(("min_index_age", "min_rollover_age")): retention}),
    }
    for name, warm in series.items():
        ism.put_policy(world, name, build_policy({"hot": hot, "warm": warm}, f"{name}*"))
        settings = {SHARDS: 2} | ({} if name == _STREAM else {ISM_ROLLOVER_ALIAS: name})
        template = {"index_patterns": [f"{name}-*", f".ds-{name}-*"], "template": {"settings": settings}}
        world.surroundings.templates[name] = template
    ism.put_policy(world, "shrunk", build_policy({"cold": ([], {"min_index_age": retention})}, "shrunk-*"))
    ism.put_policy(world, "archive", build_policy({"cold": ([], {"min_index_age": "3650d"})}))
    ism.put_policy(world, "all", build_policy({"hot": ([], {"min_index_age": "3d"})}, "*", priority=0))
    await world.clock.sleep(1)
    for name in (name for name in series if name != _STREAM):
        create_index(world, IndexBody(f"{name}-000001")).aliases[name] = {"is_write_index": True}
    create_index(world, IndexBody(f".ds-{_STREAM}-000001")).data_stream = _STREAM
    create_index(world, IndexBody("exempt", dict.fromkeys(ISM_OFF, "false")))
    ism.add_policy(world, create_index(world, IndexBody("contracts")).name, "archive")


async def pass_time(world: SimWorld, days: float) -> None:
    for _ in range(round(days * _RUNS_A_DAY)):
        await world.clock.sleep(DAY_S / _RUNS_A_DAY)
        world.advance()
        lifecycle.run_policies(world, is_poll=True)
