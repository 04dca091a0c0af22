"""Generation of a trial scenario from a seed: the cluster, the request and the faults."""

import random
from dataclasses import dataclass, replace

from shardlift.model import AZ_MIGRATE, MULTI_AZ_CHANGE, Strategy

OUTAGE = "database takes no write"
OUTAGE_S = 15.0

_MIB = 2**20
_ZONES = ("zone-a", "zone-b", "zone-c")
_STRATEGIES = (Strategy.DRAIN, Strategy.IN_PLACE, Strategy.AUTO)
# Two seeds out of seven use the surge strategy.
_SURGE_MODULUS = 7
_SURGE = (3, 5)
# One seed out of five raises the recovery limit. Selected by remainder, so that other seeds keep their scenarios.
_RAISE_MODULUS = 5
_RAISED = 4
_RAISE_MAX = 4
# One seed out of eleven moves dedicated masters to other zones. Also selected by remainder.
_MOVE_MODULUS = 11
_MOVED = 10
_EXTRA_FAULT_MODULUS, _ALONE, _LOGS = 13, 3, 8  # a node forms its own cluster; indices are created continuously
_INDEX_FAULT_MODULUS, _PINNED, _SINGLE = 17, 7, 14  # an index is pinned to a node; new indices have no replicas
_SEEDS_PER_KIND = 1_000_000
_FIRST_AILMENT_SEED = 500_000
_FIRST_DELAY_SEED = 250_000  # in each half of a kind's seeds
_FIRST_BLOCKED_STOP_SEED = 100_000  # in the seeds of each kind
_FIRST_RETURNING_NODE_SEED = 125_000
_POLICY_PERIOD, _FIRST_POLICY_SEED = 25_000, 20_000  # the last fifth of each range above
_ISM_PERIOD, _FIRST_ISM_SEED = 5_000, 4_000
_ABSENCE_S = (3.0, 120.0)
_EXTRA_MASTER = "trial-spare-master"
_MOVES = (
    ("ess-master", MULTI_AZ_CHANGE, "zone-a,zone-b,zone-c"),
    ("ess-master", AZ_MIGRATE, "zone-d"),
    ("all", AZ_MIGRATE, "zone-d"),
)
# An idle node, two busy ones, and an unknown load. Shardlift lowers the recovery limit for busy and unknown ones.
_LOADS = (0.1, 0.1, 1.0, 3.0, None)
_SMALL = 4  # data nodes; with dedicated masters, trials of bigger clusters would be slow
# Dynamic settings that operators often change, with harmless values.
_HARMLESS_SETTINGS = (
    ("indices.recovery.max_bytes_per_sec", "80mb"),
    ("cluster.routing.allocation.cluster_concurrent_rebalance", "4"),
    ("cluster.routing.rebalance.enable", "replicas"),
    ("cluster.routing.allocation.node_concurrent_recoveries", "3"),
)

# The weight of each fault kind.
_KINDS = {
    "node dies": 2,
    "node hangs": 1,
    "node does not start": 2,
    "slow boot": 1,
    "disk full": 1,
    "cluster busy": 1,
    "frozen": 2,
    "clock jumps": 1,
    "setting changed": 2,
    "exclusion removed": 1,
    "index created": 2,
    "index deleted": 1,
    "snapshot": 1,
}
_NODE_FAULTS = frozenset({"node dies", "node hangs", "node does not start", "slow boot", "disk full"})
_DURATIONS_S = {
    "node dies": (3.0, 90.0),
    "node hangs": (3.0, 90.0),
    "node does not start": (20.0, 200.0),
    "disk full": (20.0, 200.0),
    "cluster busy": (1.0, 25.0),
    "frozen": (2.0, 60.0),
    "snapshot": (5.0, 120.0),
}


@dataclass(frozen=True, slots=True)
class ScenarioNode:
    """A node in a scenario. `boot_s` is the time from process start until it responds to HTTP."""

    roles: tuple[str, ...]
    zone: str
    boot_s: float


@dataclass(frozen=True, slots=True)
class ScenarioIndex:
    """An index in a scenario.

    `copy_bytes`: the size of each shard copy.
    `not_on`: a node that an allocation filter excludes.
    """

    name: str
    primaries: int
    replicas: int
    copy_bytes: int
    expand: str = "false"
    segments: bool = False
    not_on: str = ""


@dataclass(frozen=True, slots=True)
class ScenarioMove:
    """A zone migration of the nodes of one type in zone-a. The fields use the API's values."""

    inst_type: str
    migrate_type: str
    target: str


@dataclass(frozen=True, slots=True)
class ScenarioFault:
    """A fault in a scenario.

    It starts `at_s` seconds after the request and lasts `for_s` seconds. `where` names the affected node, setting or
    index.
    """

    at_s: float
    kind: str
    where: str = ""
    value: str = ""
    for_s: float = 0.0


@dataclass(frozen=True, slots=True)
class TriggeredFault:
    """A fault or operator request that is triggered by an event instead of at a fixed time.

    Once `hops` hops have started, the trial waits for the first event whose name matches `after`. It then counts
    `points` crash points (commits and side effects), waits another `fault.at_s` seconds, and injects the fault. This
    makes the timing independent of how long the earlier steps take.
    """

    after: str
    hops: int
    points: int
    fault: ScenarioFault

    def __str__(self) -> str:
        fault = self.fault
        description = " ".join(filter(None, (fault.kind, fault.where, fault.value)))
        description += f" for {fault.for_s:.0f} s" if fault.for_s else ""
        hops_prefix = f"with {self.hops} hops begun, " if self.hops else ""
        return f"{hops_prefix}{self.points} points and {fault.at_s:.0f} s after {self.after}: {description}"


@dataclass(frozen=True, slots=True)
class Rest:
    """The fraction of REST and host calls that fail, for each failure mode."""

    refused: float = 0.0
    lost_request: float = 0.0
    lost_answer: float = 0.0
    host_failure: float = 0.0


@dataclass(frozen=True, slots=True)
class TrialScenario:
    """The cluster, request and faults of one trial.

    `kills`: for each successive control plane process, the crash point at which it dies.
    `raise_max`: the factor by which Shardlift may raise the recovery limit.
    `loads`: scheduled changes of node load.
    `move`: the zone migration, or None for an upgrade.
    `must_succeed`: the faults may delay the task, but not fail it.
    """

    seed: int
    nodes: tuple[ScenarioNode, ...]
    indices: tuple[ScenarioIndex, ...]
    strategy: Strategy
    canary: bool = False
    writes_every_s: float = 0.0
    kills: tuple[int, ...] = ()
    rest: Rest = Rest()
    faults: tuple[ScenarioFault, ...] = ()
    settings: tuple[tuple[str, str, str], ...] = ()
    pause_at_s: float | None = None
    abort_at_s: float | None = None
    batch_size: int = 1
    raise_max: int = 1
    loads: tuple[tuple[float, str, float | None], ...] = ()
    move: ScenarioMove | None = None
    must_succeed: bool = False

    def __str__(self) -> str:
        description = (
            str(self.strategy) if self.move is None else f"{self.move.inst_type} from zone-a to {self.move.target}"
        )
        head = f"seed {self.seed}: {description}{', canary' if self.canary else ''}, {len(self.nodes)} nodes"
        head += f" in batches of {self.batch_size}" if self.batch_size > 1 else ""
        lines = [f"{head}, a write to each shard every {self.writes_every_s:g} s"]
        for at, node in enumerate(self.nodes, 1):
            lines.append(f"  node {at}: {'+'.join(node.roles)}, {node.zone}, boots in {node.boot_s:g} s")
        for index in self.indices:
            details = f", expands {index.expand}" if index.expand != "false" else ""
            details += ", segment replication" if index.segments else ""
            details += f", not on {index.not_on}" if index.not_on else ""
            size = index.copy_bytes // _MIB
            lines.append(f"  {index.name}: {index.primaries} x {index.replicas + 1} copies of {size} MiB{details}")
        lines += [f"  {layer} {key} = {value}" for layer, key, value in self.settings]
        lines += [f"  control plane {at} dies at its point {point}" for at, point in enumerate(self.kills, 1)]
        for fault in self.faults:
            length = f" for {fault.for_s:.0f} s" if fault.for_s else ""
            lines.append(f"  at {fault.at_s:.0f} s: {fault.kind} {fault.where} {fault.value}".rstrip() + length)
        if self.raise_max > 1:
            lines.append(f"  Shardlift may raise the recovery limit {self.raise_max} times")
        lines += [f"  at {at_s:.0f} s: the load of {name} is {load}" for at_s, name, load in self.loads]
        if self.rest != Rest():
            lines.append(f"  {self.rest}")
        if self.pause_at_s is not None:
            lines.append(f"  paused at {self.pause_at_s:.0f} s")
        if self.abort_at_s is not None:
            lines.append(f"  aborted at {self.abort_at_s:.0f} s")
        return "\n".join(lines)


def has_ailments(seed: int) -> bool:
    """Return whether the trial also has the faults of `trials.ailments`."""
    return seed % _SEEDS_PER_KIND >= _FIRST_AILMENT_SEED


def has_delays(seed: int) -> bool:
    """Return whether the trial also has the faults of `trials.delays`."""
    return seed % _FIRST_AILMENT_SEED >= _FIRST_DELAY_SEED


def has_only_delays(seed: int) -> bool:
    """Return whether short delays are the trial's only faults, so that it must succeed."""
    return has_delays(seed) and not has_ailments(seed) and seed % 2 == 0


def has_blocked_stops(seed: int) -> bool:
    """Return whether the trial also has the faults of `trials.blocked_stops`."""
    return _FIRST_BLOCKED_STOP_SEED <= seed % _SEEDS_PER_KIND < _FIRST_RETURNING_NODE_SEED


def has_only_returning_node(seed: int) -> bool:
    """Return whether the trial's only fault is a node that leaves the cluster and returns, so that it must succeed."""
    return _FIRST_RETURNING_NODE_SEED <= seed < _FIRST_DELAY_SEED


def has_policy(seed: int) -> bool:
    """Return whether the trial also has the log indices of `trials.policies`."""
    return seed % _POLICY_PERIOD >= _FIRST_POLICY_SEED


def has_ism(seed: int) -> bool:
    """Return whether a trial of rebuilds or of a path runs its policies on OpenSearch."""
    return seed % _ISM_PERIOD >= _FIRST_ISM_SEED


def has_only_policy(seed: int) -> bool:
    """Return whether the policy is the trial's only disturbance, so that it must succeed."""
    return has_policy(seed) and seed % _SEEDS_PER_KIND < _FIRST_BLOCKED_STOP_SEED and seed % 3 != 0


def generate_scenario(seed: int) -> TrialScenario:
    """Generate the scenario for a seed. The result for a given seed must never change."""
    rng = random.Random(seed)  # noqa: S311  (seeded for reproducibility)
    moves = seed % _MOVE_MODULUS == _MOVED
    nodes = _add_dedicated_masters(_generate_nodes(rng)) if moves else _generate_nodes(rng)
    names = tuple(f"node-{at}" for at in range(1, len(nodes) + 1))
    data = sum("data" in node.roles for node in nodes)
    strategy = rng.choice(_STRATEGIES)
    indices = _generate_indices(rng, strategy, data)
    no_faults = flip_coin(rng, 0.15)
    raised = seed % _RAISE_MODULUS == _RAISED
    scenario = TrialScenario(
        seed=seed,
        nodes=nodes,
        indices=indices,
        # Selected by remainder, so that existing seeds keep their scenarios.
        strategy=Strategy.SURGE if seed % _SURGE_MODULUS in _SURGE else strategy,
        canary=flip_coin(rng, 0.2),
        writes_every_s=rng.choice((0.5, 1.0, 2.0)),
        kills=tuple(_choose_crash_point(rng) for _ in range(0 if no_faults else rng.choice((0, 1, 1, 1, 2, 3, 5)))),
        rest=Rest() if no_faults or flip_coin(rng, 0.5) else _generate_failure_rates(rng),
        faults=() if no_faults else _generate_faults(rng, names, indices),
        settings=_generate_settings(rng),
        pause_at_s=rng.uniform(1, 150) if flip_coin(rng, 0.15) else None,
        abort_at_s=rng.uniform(1, 200) if flip_coin(rng, 0.12) else None,
        batch_size=rng.choice((1, 1, 2, 3)),
        raise_max=_RAISE_MAX if raised else 1,
        loads=_generate_load_changes(seed, names) if raised else (),
    )
    scenario = replace(scenario, faults=_add_index_fault(seed, names, _add_extra_fault(seed, names, scenario.faults)))
    has_only_mild_ailments = has_ailments(seed) and not has_delays(seed) and seed < _SEEDS_PER_KIND and seed % 2 == 0
    has_only_blocked_stops = has_blocked_stops(seed) and seed < _SEEDS_PER_KIND and seed % 2 == 0
    if has_only_mild_ailments or has_only_delays(seed) or has_only_blocked_stops or has_only_policy(seed):
        scenario = replace(scenario, faults=(), kills=(), rest=Rest(), abort_at_s=None, must_succeed=True)
    scenario = _convert_to_zone_migration(scenario) if moves else scenario
    if has_only_returning_node(seed):
        absence = ScenarioFault(rng.uniform(1, 200), "member dies", rng.choice(names), for_s=rng.uniform(*_ABSENCE_S))
        scenario = replace(scenario, faults=(absence,), kills=(), rest=Rest(), abort_at_s=None, must_succeed=True)
    return scenario


def _add_extra_fault(seed: int, names: tuple[str, ...], faults: tuple[ScenarioFault, ...]) -> tuple[ScenarioFault, ...]:
    """Add a fault for some seeds. A separate random generator leaves the rest of the scenario unchanged."""
    kinds = {_ALONE: ("node comes back alone", (20, 200)), _LOGS: ("an index every second", (10, 60))}
    if seed % _EXTRA_FAULT_MODULUS not in kinds:
        return faults
    rng = random.Random(seed ^ 0xFA17)  # noqa: S311  (seeded for reproducibility)
    kind, lengths_s = kinds[seed % _EXTRA_FAULT_MODULUS]
    where = rng.choice(names) if kind.startswith("node") else "logs"
    added = ScenarioFault(rng.uniform(1, 200), kind, where, for_s=rng.uniform(*lengths_s))
    return tuple(sorted((*faults, added), key=lambda fault: fault.at_s))


def _add_index_fault(seed: int, names: tuple[str, ...], faults: tuple[ScenarioFault, ...]) -> tuple[ScenarioFault, ...]:
    """Add an index fault for some seeds, using a separate random generator."""
    rng = random.Random(seed ^ 0x1DE5)  # noqa: S311  (seeded for reproducibility)
    at_s = rng.uniform(1, 100)
    for_s = rng.uniform(20, 400)
    if seed % _INDEX_FAULT_MODULUS == _PINNED:
        added = ScenarioFault(at_s, "index pinned", "index-0", rng.choice(names), for_s)
    elif seed % _INDEX_FAULT_MODULUS == _SINGLE:
        added = ScenarioFault(at_s, "indices without replicas", "single", for_s=for_s / 4)
    else:
        return faults
    return tuple(sorted((*faults, added), key=lambda fault: fault.at_s))


def _add_dedicated_masters(nodes: tuple[ScenarioNode, ...]) -> tuple[ScenarioNode, ...]:
    """Return a node layout that has three dedicated masters in one zone.

    Up to four of the given data nodes are kept, with their master role removed.
    """
    plain = [node for node in nodes if "data" in node.roles][:_SMALL]
    boot_s = nodes[0].boot_s
    data = [ScenarioNode(("data", "ingest"), node.zone, boot_s) for node in plain]
    return (*data, *(ScenarioNode(("cluster_manager",), _ZONES[0], boot_s) for _ in range(3)))


def _convert_to_zone_migration(scenario: TrialScenario) -> TrialScenario:
    """Convert the scenario to a zone migration, during which the temporary master may die."""
    rng = random.Random(scenario.seed ^ 0x20E5)  # noqa: S311  (seeded for reproducibility)
    faults = scenario.faults
    if faults and flip_coin(rng, 0.5):
        dies = ScenarioFault(
            rng.uniform(5, 200), "node dies", _EXTRA_MASTER, for_s=rng.uniform(*_DURATIONS_S["node dies"])
        )
        faults = tuple(sorted((*faults, dies), key=lambda fault: fault.at_s))
    move = ScenarioMove(*rng.choice(_MOVES))
    return replace(scenario, move=move, strategy=Strategy.DRAIN, canary=False, batch_size=1, faults=faults)


def _generate_load_changes(seed: int, names: tuple[str, ...]) -> tuple[tuple[float, str, float | None], ...]:
    """Generate node load changes. A separate random generator leaves the rest of the scenario unchanged."""
    rng = random.Random(seed ^ 0x10AD)  # noqa: S311  (seeded for reproducibility)
    drawn = [(rng.uniform(5, 200), rng.choice(names), rng.choice(_LOADS)) for _ in range(rng.choice((0, 2, 4, 8)))]
    return tuple(sorted(drawn, key=lambda change: change[0]))


def _choose_crash_point(rng: random.Random) -> int:
    """Choose a random crash point.

    Early points are more likely, because later ones mostly repeat steps that the process has already run.
    """
    return int(rng.triangular(1, 350, 20))


def _generate_nodes(rng: random.Random) -> tuple[ScenarioNode, ...]:
    zones = _ZONES[: rng.choice((1, 2, 3, 3))]
    count = rng.choice((3, 3, 3, 4, 5, 6))
    boot_s = rng.choice((4.0, 8.0, 15.0))
    dedicated = count <= _SMALL and flip_coin(rng, 0.2)
    roles = ("data", "ingest") if dedicated else ("cluster_manager", "data", "ingest")
    nodes = [ScenarioNode(roles, zones[at % len(zones)], boot_s) for at in range(count)]
    if dedicated:
        nodes += [ScenarioNode(("cluster_manager",), zones[at % len(zones)], boot_s) for at in range(3)]
    elif flip_coin(rng, 0.2):
        nodes.append(ScenarioNode(("ingest",), zones[0], boot_s))
    return tuple(nodes)


def _generate_indices(rng: random.Random, strategy: Strategy, data: int) -> tuple[ScenarioIndex, ...]:
    min_replicas = 1 if strategy is Strategy.IN_PLACE else 0
    indices = [
        ScenarioIndex(
            name=f"index-{at}",
            primaries=rng.choice((1, 1, 2, 3)),
            replicas=min(rng.choice((min_replicas, 1, 1, 2)), data - 2),
            copy_bytes=int(rng.choice((1, 20, 200, 1000)) * _MIB * rng.uniform(0.5, 1.5)),
            segments=flip_coin(rng, 0.1),
        )
        for at in range(rng.choice((1, 2, 3, 5)))
    ]
    if flip_coin(rng, 0.2):
        indices.append(ScenarioIndex(".everywhere", 1, data - 1, _MIB, expand="0-all"))
    return tuple(indices)


def _generate_failure_rates(rng: random.Random) -> Rest:
    def choose_rate() -> float:
        return rng.choice((0.0, 0.01, 0.03))

    return Rest(choose_rate(), choose_rate(), choose_rate(), rng.choice((0.0, 0.0, 0.01)))


def _generate_settings(rng: random.Random) -> tuple[tuple[str, str, str], ...]:
    """Generate the persistent or transient cluster settings that exist before the task."""
    if flip_coin(rng, 0.5):
        return ()
    key, value = rng.choice(_HARMLESS_SETTINGS)
    exclude = ("persistent", "cluster.routing.allocation.exclude._name", "long-gone")
    return ((rng.choice(("persistent", "transient")), key, value), *((exclude,) if flip_coin(rng, 0.3) else ()))


def _generate_faults(
    rng: random.Random, names: tuple[str, ...], indices: tuple[ScenarioIndex, ...]
) -> tuple[ScenarioFault, ...]:
    count = rng.choice((0, 1, 1, 2, 3))
    faults = [_generate_fault(rng, names, indices, number) for number in range(count)]
    return tuple(sorted(faults, key=lambda fault: fault.at_s))


def _generate_fault(
    rng: random.Random, names: tuple[str, ...], indices: tuple[ScenarioIndex, ...], number: int
) -> ScenarioFault:
    at_s = rng.uniform(0.5, 200)
    kind = rng.choice([kind for kind, weight in _KINDS.items() for _ in range(weight)])
    key, setting = rng.choice(_HARMLESS_SETTINGS)
    where = {"setting changed": key, "index created": f"new-{number}", "index deleted": rng.choice(indices).name}
    values = {
        "slow boot": ("30", "60", "120"),
        "clock jumps": ("-3600", "-5", "5", "60", "86400"),
        "setting changed": (setting,),
        "index created": ("0", "1", "1"),
    }
    min_s, max_s = _DURATIONS_S.get(kind, (0.0, 0.0))
    return ScenarioFault(
        at_s=0.0 if kind == "slow boot" else at_s,
        kind=kind,
        where=where.get(kind, rng.choice(names) if kind in _NODE_FAULTS else ""),
        value=rng.choice(values.get(kind, ("",))),
        for_s=rng.uniform(min_s, max_s),
    )


def flip_coin(rng: random.Random, probability: float) -> bool:
    """Return True with the given probability."""
    return rng.random() < probability
