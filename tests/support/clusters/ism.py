"""ISM policies on a simulated cluster."""

from collections.abc import Mapping

from shardlift.simulator import ism, ism_steps
from shardlift.simulator.ism_jobs import IsmJob
from shardlift.simulator.world import SimWorld
from trials.ism_policies import SHRINK, State, build_policy

WAITING: State = ([], {"min_index_age": "30d"})


def manage_with_ism(world: SimWorld, index: str, states: Mapping[str, State] | None = None, *, runs: int = 0) -> IsmJob:
    """Give an index the policy `own`, which deletes it after these states, and let ISM run a few times."""
    world.indices[index].settings.setdefault("index.creation_date", str(ism_steps.get_now_ms(world)))
    ism.put_policy(world, "own", build_policy(states or {"hot": WAITING}))
    ism.add_policy(world, index, "own")
    run_ism(world, runs)
    return world.surroundings.ism_jobs[index]


def run_ism(world: SimWorld, runs: int) -> None:
    for _ in range(runs):
        world.advance()
        ism.run_jobs(world)


def pin_with_ism(world: SimWorld, name: str, node: str) -> None:
    """Give an index a policy that shrinks it, and that has just pinned it to the node."""
    ism.put_policy(world, "shrink", build_policy({"warm": ([SHRINK], WAITING[1])}))
    now_ms = ism_steps.get_now_ms(world)
    world.surroundings.ism_jobs[name] = IsmJob(
        world.surroundings.ism_policies["shrink"],
        state="warm",
        state_ms=now_ms,
        action="shrink",
        action_number=0,
        action_ms=now_ms,
        step=ism_steps.PINNED_STEP,
    )
    world.surroundings.step_times_s[name] = world.now_s
    ism_steps.pin_index(world, world.indices[name], node)
