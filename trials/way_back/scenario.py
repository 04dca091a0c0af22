"""Generation of recovery scenarios from a seed: a small cluster, the operator's actions and the faults."""

from __future__ import annotations

import random
from dataclasses import dataclass
from enum import StrEnum

from shardlift.model import ALLOCATION_ENABLE, REBALANCE, Image, Strategy, SubStep
from shardlift.simulator.build import sim_image
from trials.cluster import TARGET
from trials.paths.scenario import FIRST_SEED as FIRST_PATH_SEED
from trials.scenario import OUTAGE, OUTAGE_S, Fault, IndexDraw, Mishap, NodeDraw, Rest, Scenario

FIRST_SEED = 2_000_000

# Four seeds out of nineteen. Selected by remainder, so that all other seeds keep their scenarios.
_NINETEEN, _OURS = 19, frozenset({4, 8, 12, 16})
_SEVEN, _WITH_POLICY = 7, 5
_MIB = 2**20
# After an upgrade within a major version, old and new nodes can form a cluster without errors.
_TARGETS = (TARGET, sim_image("2.19.5"))
_BOTH, _DATA, _MASTER = ("cluster_manager", "data", "ingest"), ("data", "ingest"), ("cluster_manager",)
_SMALL = (
    *[(_BOTH,), (_BOTH, _BOTH)] * 3,
    (_BOTH, _DATA),
    (_MASTER, _DATA, _DATA),
    (_BOTH, _MASTER, _MASTER),
    (_BOTH, _BOTH, _BOTH),
)
_ROLLING = (*[(_BOTH,) * 3] * 4, (*(_BOTH,) * 3, _DATA), (*(_DATA,) * 3, *(_MASTER,) * 3))
_SETTINGS = (
    ("persistent", ALLOCATION_ENABLE, "all"),
    ("transient", ALLOCATION_ENABLE, "all"),
    ("persistent", REBALANCE, "replicas"),
    ("transient", "indices.recovery.max_bytes_per_sec", "80mb"),
)
# For each fault kind: its weight, and its minimum and maximum duration in seconds.
_KINDS = {
    "killed": (14, 0.0, 0.0),
    "a person starts": (6, 6.0, 30.0),
    "frozen": (3, 2.0, 60.0),
    "host dies": (3, 5.0, 90.0),
    "node dies": (3, 3.0, 40.0),
    "abort": (3, 0.0, 0.0),
    "node does not start": (2, 20.0, 100.0),
    "disk full": (2, 20.0, 100.0),
    "kept tree damaged": (2, 0.0, 0.0),
    "finalize": (2, 0.0, 0.0),
    OUTAGE: (1, OUTAGE_S, OUTAGE_S),
    "node hangs": (1, 3.0, 60.0),
    "node comes back alone": (1, 20.0, 100.0),
    "slow boot": (1, 0.0, 0.0),
    "cluster busy": (1, 1.0, 25.0),
    "clock jumps": (1, 0.0, 0.0),
    "setting changed": (1, 0.0, 0.0),
    "exclusion removed": (1, 0.0, 0.0),
    "index created": (1, 0.0, 0.0),
    "index deleted": (1, 0.0, 0.0),
    "snapshot": (1, 5.0, 40.0),
    "pause": (1, 0.0, 0.0),
}
_OF_NODES = ("node ", "host ", "disk ", "kept ", "slow ")
_VALUES = {
    "a person starts": ("", "briefly"),
    "host dies": ("", "starts"),
    OUTAGE: ("locked", "hanging"),
    "slow boot": ("30", "60"),
    "clock jumps": ("-3600", "5", "86400"),
    "setting changed": ("primaries",),
    "index created": ("0", "1"),
}
_WHERE = {"setting changed": REBALANCE, "index created": "new", "index deleted": "index-0"}
# Weighted toward the sub-steps from just before the node stops until it rejoins.
_STEPS = (0, 1, 2, 3, 4, 5, 5, 5, 6, 6, 6, 7, 7, 7, 8, 9, 9, 10, 10, 10, 11, 11, 12)


class Wish(StrEnum):
    """An action that the simulated operator requests."""

    UPGRADE = "upgrade"
    RESTART = "restart"
    REJECTION = "rejection"
    ROLLBACK = "rollback"
    FINALIZE = "finalize"


_AFTERWARDS = (
    *[(Wish.ROLLBACK,)] * 3,
    (Wish.ROLLBACK, Wish.ROLLBACK),
    (Wish.ROLLBACK, Wish.UPGRADE, Wish.FINALIZE),
    (Wish.RESTART, Wish.ROLLBACK),
    (Wish.FINALIZE, Wish.ROLLBACK),
    (Wish.FINALIZE, Wish.FINALIZE),
    (),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class WayBackScenario(Scenario):
    """The scenario of a recovery trial.

    All tasks use a full-cluster restart, except an upgrade whose canary is rejected.

    `wishes`: the operator's actions, in order.
    `broken`: a node that fails to start with the target version until the operator repairs it.
    `gives_up`: the operator rolls back after the upgrade fails.
    `meddles`: the operator starts all nodes before each retry.
    `hooked`: the cluster has a load balancer, which writing clients bypass.
    """

    target: Image
    wishes: tuple[Wish, ...]
    mishaps: tuple[Mishap, ...] = ()
    broken: str = ""
    gives_up: bool = False
    meddles: bool = False
    hooked: bool = False

    def __str__(self) -> str:
        lines = [f"{', '.join(self.wishes)}; the target is {self.target.reference}"]
        lines += [f"{self.broken} does not start with it"] if self.broken else []
        lines += ["after a failure, the operator rolls back"] if self.gives_up else []
        lines += ["the operator starts nodes by hand"] if self.meddles else []
        lines += ["the cluster has a load balancer"] if self.hooked else []
        return "\n  ".join((Scenario.__str__(self), *lines, *map(str, self.mishaps)))


def turns_round(seed: int) -> bool:
    return seed >= FIRST_SEED or (seed < FIRST_PATH_SEED and seed % _NINETEEN in _OURS)


def draw_way_back(seed: int) -> WayBackScenario:
    """Generate the scenario for a seed. A fifth of the seeds reject a canary, and a tenth only restart.

    A tenth have no random faults. Of those, the odd seeds instead crash after each sub-step of one task.
    """
    dice = random.Random(seed)  # noqa: S311  (seeded for reproducibility)
    first = dice.choices((Wish.UPGRADE, Wish.REJECTION, Wish.RESTART), (7, 2, 1))[0]
    wishes = (first, *(dice.choice(_AFTERWARDS) if first is Wish.UPGRADE else ()))
    rejects, calm = first is Wish.REJECTION, dice.random() < 1 / 10
    shape = dice.choice(_ROLLING if rejects else _SMALL)
    nodes = tuple(NodeDraw(roles, "zone-a", dice.choice((2.0, 4.0, 8.0))) for roles in shape)
    names = [f"node-{at}" for at in range(1, len(nodes) + 1)]
    broken = dice.choice(names) if first is Wish.UPGRADE and dice.random() < 1 / 3 else ""
    most = min(sum("data" in node.roles for node in nodes) - 1, 1)
    strategy = dice.choice((Strategy.DRAIN, Strategy.AUTO, Strategy.IN_PLACE)) if rejects else Strategy.IN_PLACE
    fewest = most if rejects and strategy is Strategy.IN_PLACE else 0
    indices = tuple(
        IndexDraw(f"index-{at}", dice.choice((1, 2)), dice.choice((most, most, fewest)), dice.choice((1, 50)) * _MIB)
        for at in range(dice.choice((1, 2)))
    )
    kinds = dice.choices(list(_KINDS), [weight for weight, _, _ in _KINDS.values()], k=dice.randint(1, 5))
    tasks = [Wish.UPGRADE] * rejects + [one for one in wishes if one is not Wish.FINALIZE]
    tasks += [Wish.ROLLBACK] if broken or Wish.ROLLBACK in wishes else [first]
    mishaps = () if calm else tuple(one for kind in kinds for one in _mishaps(dice, kind, tasks, names))
    if not calm and seed % _SEVEN == _WITH_POLICY:
        mishaps += (_policy_acts(seed, tasks, names),)
    return WayBackScenario(
        seed=seed,
        nodes=nodes,
        indices=indices,
        strategy=strategy,
        canary=rejects,
        writes_every_s=dice.choice((0.25, 1.0)),
        rest=Rest(0.01, 0.01, 0.01, 0.03) if not calm and dice.random() < 1 / 4 else Rest(),
        settings=(dice.choice(_SETTINGS),) if dice.random() < 1 / 3 else (),
        target=dice.choice(_TARGETS),
        wishes=wishes,
        mishaps=crashes(dice.choice(tasks)) if calm and seed % 2 else mishaps,
        broken=broken,
        gives_up=dice.random() < 1 / 2,
        meddles=dice.random() < 1 / 4,
        hooked=dice.random() < 1 / 2,
    )


def crashes(*tasks: Wish) -> tuple[Mishap, ...]:
    """Return faults that crash the process after each sub-step of the given tasks."""
    return tuple(Mishap(f"{task} {step}", 0, 0, Fault(0.0, "killed")) for task in tasks for step in SubStep)


def _policy_acts(seed: int, tasks: list[Wish], names: list[str]) -> Mishap:
    """Generate a fault that imitates an index lifecycle policy.

    A separate random generator leaves the rest of the scenario unchanged.
    """
    dice = random.Random(seed ^ 0x1DE5)  # noqa: S311  (seeded for reproducibility)
    kinds = ("an index every second", "logs"), ("indices without replicas", "single"), ("index pinned", "index-0")
    kind, where = dice.choice(kinds)
    fault = Fault(0.0, kind, where, dice.choice(names) if kind == "index pinned" else "", dice.uniform(5, 25))
    return Mishap(f"{dice.choice(tasks)} {dice.choice((0, 1, 4, 11))}", 0, 0, fault)


def _mishaps(dice: random.Random, kind: str, tasks: list[Wish], names: list[str]) -> tuple[Mishap, ...]:
    """Generate a fault of the given kind, possibly with an accompanying crash or freeze.

    The latter accompanies manual node starts, because operators often start nodes when Shardlift has died.
    """
    task, step = dice.choice(tasks), dice.choice(_STEPS)
    after, points_max = dice.choices(
        ((f"{task} {step}", 8), (f"{task} begins", 3), (f"{task} ends", 3), ("request", 3), ("host.free", 2)),
        (16, 2, 2, 1, 1),
    )[0]
    where = dice.choice(names) if kind.startswith(_OF_NODES) else _WHERE.get(kind, "")
    _, least_s, most_s = _KINDS[kind]
    fault = Fault(
        at_s=dice.uniform(0, 10) if dice.random() < 1 / 4 else 0.0,
        kind=kind,
        where=dice.choice(("", *names)) if kind == "a person starts" else where,
        value=dice.choice(_VALUES.get(kind, ("",))),
        for_s=dice.uniform(least_s, most_s),
    )
    mishap = Mishap(after, 0, dice.randint(0, points_max), fault)
    if kind == "a person starts" and dice.random() < 1 / 2:
        pause = Fault(fault.at_s, dice.choice(("killed", "frozen")), for_s=dice.uniform(10, 40))
        return mishap, Mishap(after, 0, mishap.points, pause)
    return (mishap,)
