"""Generation of recovery scenarios from a seed: a small cluster, the operator's actions and the faults."""

import random
from dataclasses import dataclass
from enum import StrEnum

from shardlift.model import ALLOCATION_ENABLE, REBALANCE, EngineKind, Image, Strategy, SubStep
from shardlift.simulator.builder import make_sim_image
from trials.cluster import OLD, TARGET, choose_images, has_ilm
from trials.paths.scenario import FIRST_SEED as FIRST_PATH_SEED
from trials.scenario import (
    OUTAGE,
    OUTAGE_S,
    Rest,
    ScenarioFault,
    ScenarioIndex,
    ScenarioNode,
    TrialScenario,
    TriggeredFault,
    has_only_delays,
    has_only_policy,
)

FIRST_SEED = 2_000_000

# Four seeds out of nineteen. Selected by remainder, so that all other seeds keep their scenarios.
_SEED_MODULUS = 19
_RECOVERY_REMAINDERS = frozenset({4, 8, 12, 16})
_POLICY_MODULUS = 7
_WITH_POLICY = 5
_MIB = 2**20
# After an upgrade within a major version, old and new nodes can form a cluster without errors.
_TARGETS = (TARGET, make_sim_image("2.19.5"))
_ILM_PATCH = make_sim_image("8.19.5", EngineKind.ELASTICSEARCH)
_BOTH = ("cluster_manager", "data", "ingest")
_DATA = ("data", "ingest")
_MASTER = ("cluster_manager",)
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
_NODE_FAULT_PREFIXES = ("node ", "host ", "disk ", "kept ", "slow ")
_VALUES = {
    "a person starts": ("", "briefly"),
    "host dies": ("", "starts"),
    OUTAGE: ("locked", "hanging"),
    "slow boot": ("30", "60"),
    "clock jumps": ("-3600", "5", "86400"),
    "setting changed": ("primaries",),
    "index created": ("0", "1"),
}
_FAULT_TARGETS = {"setting changed": REBALANCE, "index created": "new", "index deleted": "index-0"}
# Weighted toward the sub-steps from just before the node stops until it rejoins.
_STEPS = (0, 1, 2, 3, 4, 5, 5, 5, 6, 6, 6, 7, 7, 7, 8, 9, 9, 10, 10, 10, 11, 11, 12)


class RequestedAction(StrEnum):
    """An action that the simulated operator requests."""

    UPGRADE = "upgrade"
    RESTART = "restart"
    REJECTION = "rejection"
    ROLLBACK = "rollback"
    FINALIZE = "finalize"


_FOLLOW_UP_ACTIONS = (
    *[(RequestedAction.ROLLBACK,)] * 3,
    (RequestedAction.ROLLBACK, RequestedAction.ROLLBACK),
    (RequestedAction.ROLLBACK, RequestedAction.UPGRADE, RequestedAction.FINALIZE),
    (RequestedAction.RESTART, RequestedAction.ROLLBACK),
    (RequestedAction.FINALIZE, RequestedAction.ROLLBACK),
    (RequestedAction.FINALIZE, RequestedAction.FINALIZE),
    (),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryScenario(TrialScenario):
    """The scenario of a recovery trial.

    All tasks use a full-cluster restart, except an upgrade whose canary is rejected.

    `wishes`: the operator's actions, in order.
    `broken`: a node that fails to start with the target version until the operator repairs it.
    `gives_up`: the operator rolls back after the upgrade fails.
    `meddles`: the operator starts all nodes before each retry.
    `hooked`: the cluster has a load balancer, which writing clients bypass.
    """

    target: Image
    wishes: tuple[RequestedAction, ...]
    source: Image = OLD
    mishaps: tuple[TriggeredFault, ...] = ()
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
        return "\n  ".join((TrialScenario.__str__(self), *lines, *map(str, self.mishaps)))


def is_recovery_seed(seed: int) -> bool:
    return seed >= FIRST_SEED or (seed < FIRST_PATH_SEED and seed % _SEED_MODULUS in _RECOVERY_REMAINDERS)


def generate_recovery_scenario(seed: int) -> RecoveryScenario:
    """Generate the recovery scenario for a seed.

    About 20% of scenarios reject a canary, and 10% only restart the cluster. Independently, 10% have no random faults.
    If such a scenario has an odd seed, the process instead crashes after each sub-step of one task.
    """
    rng = random.Random(seed)  # noqa: S311  (seeded for reproducibility)
    first = rng.choices((RequestedAction.UPGRADE, RequestedAction.REJECTION, RequestedAction.RESTART), (7, 2, 1))[0]
    actions = (first, *(rng.choice(_FOLLOW_UP_ACTIONS) if first is RequestedAction.UPGRADE else ()))
    rejects = first is RequestedAction.REJECTION
    must_succeed = has_only_delays(seed) or has_only_policy(seed)
    no_faults = rng.random() < 1 / 10 or must_succeed
    source, target = choose_images(seed)
    shape = rng.choice(_ROLLING if rejects else _SMALL)
    nodes = tuple(ScenarioNode(roles, "zone-a", rng.choice((2.0, 4.0, 8.0))) for roles in shape)
    names = [f"node-{at}" for at in range(1, len(nodes) + 1)]
    broken = rng.choice(names) if first is RequestedAction.UPGRADE and rng.random() < 1 / 3 else ""
    most = min(sum("data" in node.roles for node in nodes) - 1, 1)
    strategy = rng.choice((Strategy.DRAIN, Strategy.AUTO, Strategy.IN_PLACE)) if rejects else Strategy.IN_PLACE
    fewest = most if rejects and strategy is Strategy.IN_PLACE else 0
    indices = tuple(
        ScenarioIndex(f"index-{at}", rng.choice((1, 2)), rng.choice((most, most, fewest)), rng.choice((1, 50)) * _MIB)
        for at in range(rng.choice((1, 2)))
    )
    kinds = rng.choices(list(_KINDS), [weight for weight, _, _ in _KINDS.values()], k=rng.randint(1, 5))
    tasks = [RequestedAction.UPGRADE] * rejects + [
        action for action in actions if action is not RequestedAction.FINALIZE
    ]
    tasks += [RequestedAction.ROLLBACK] if broken or RequestedAction.ROLLBACK in actions else [first]
    mishaps = (
        ()
        if no_faults
        else tuple(
            triggered_fault for kind in kinds for triggered_fault in _generate_triggered_faults(rng, kind, tasks, names)
        )
    )
    if not no_faults and seed % _POLICY_MODULUS == _WITH_POLICY:
        mishaps += (_generate_lifecycle_fault(seed, tasks, names),)
    return RecoveryScenario(
        seed=seed,
        nodes=nodes,
        indices=indices,
        strategy=strategy,
        canary=rejects,
        writes_every_s=rng.choice((0.25, 1.0)),
        rest=Rest(0.01, 0.01, 0.01, 0.03) if not no_faults and rng.random() < 1 / 4 else Rest(),
        settings=(rng.choice(_SETTINGS),) if rng.random() < 1 / 3 else (),
        source=source,
        target=rng.choice((target, _ILM_PATCH) if has_ilm(seed) else _TARGETS),
        wishes=actions,
        mishaps=make_step_crashes(rng.choice(tasks)) if no_faults and not must_succeed and seed % 2 else mishaps,
        broken="" if must_succeed else broken,
        must_succeed=must_succeed,
        gives_up=rng.random() < 1 / 2,
        meddles=rng.random() < 1 / 4,
        hooked=rng.random() < 1 / 2,
    )


def make_step_crashes(*tasks: RequestedAction) -> tuple[TriggeredFault, ...]:
    """Return faults that crash the process after each sub-step of the given tasks."""
    return tuple(
        TriggeredFault(f"{task} {step}", 0, 0, ScenarioFault(0.0, "killed")) for task in tasks for step in SubStep
    )


def _generate_lifecycle_fault(seed: int, tasks: list[RequestedAction], names: list[str]) -> TriggeredFault:
    """Generate a fault that imitates an index lifecycle policy.

    A separate random generator leaves the rest of the scenario unchanged.
    """
    rng = random.Random(seed ^ 0x1DE5)  # noqa: S311  (seeded for reproducibility)
    kinds = ("an index every second", "logs"), ("indices without replicas", "single"), ("index pinned", "index-0")
    kind, where = rng.choice(kinds)
    fault = ScenarioFault(0.0, kind, where, rng.choice(names) if kind == "index pinned" else "", rng.uniform(5, 25))
    return TriggeredFault(f"{rng.choice(tasks)} {rng.choice((0, 1, 4, 11))}", 0, 0, fault)


def _generate_triggered_faults(
    rng: random.Random, kind: str, tasks: list[RequestedAction], names: list[str]
) -> tuple[TriggeredFault, ...]:
    """Generate a fault of the given kind and its trigger.

    A manual node start may be paired with a crash or freeze of Shardlift, because operators often start nodes by hand
    when Shardlift has died.
    """
    task = rng.choice(tasks)
    step = rng.choice(_STEPS)
    after, points_max = rng.choices(
        ((f"{task} {step}", 8), (f"{task} begins", 3), (f"{task} ends", 3), ("request", 3), ("host.free", 2)),
        (16, 2, 2, 1, 1),
    )[0]
    where = rng.choice(names) if kind.startswith(_NODE_FAULT_PREFIXES) else _FAULT_TARGETS.get(kind, "")
    _, min_s, max_s = _KINDS[kind]
    fault = ScenarioFault(
        at_s=rng.uniform(0, 10) if rng.random() < 1 / 4 else 0.0,
        kind=kind,
        where=rng.choice(("", *names)) if kind == "a person starts" else where,
        value=rng.choice(_VALUES.get(kind, ("",))),
        for_s=rng.uniform(min_s, max_s),
    )
    triggered = TriggeredFault(after, 0, rng.randint(0, points_max), fault)
    if kind == "a person starts" and rng.random() < 1 / 2:
        pause = ScenarioFault(fault.at_s, rng.choice(("killed", "frozen")), for_s=rng.uniform(10, 40))
        return triggered, TriggeredFault(after, 0, triggered.points, pause)
    return (triggered,)
