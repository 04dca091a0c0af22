"""Generation of a rebuild scenario from a seed: the old indices, their policies and the faults."""

import random
from dataclasses import dataclass
from enum import StrEnum

from shardlift.model import EngineKind, Image, Strategy
from shardlift.simulator.builder import make_sim_image
from trials.scenario import (
    OUTAGE,
    OUTAGE_S,
    Rest,
    ScenarioFault,
    ScenarioIndex,
    ScenarioNode,
    TrialScenario,
    TriggeredFault,
    flip_coin,
    has_ailments,
    has_delays,
    has_ism,
    has_only_policy,
)

FIRST_REBUILD_SEED = 5_000_000
_ILM_IMAGES = tuple(make_sim_image(version, EngineKind.ELASTICSEARCH) for version in ("8.19.4", "9.1.4"))
_ISM_IMAGES = tuple(make_sim_image(version) for version in ("2.19.4", "3.4.0"))
LOST_SHARD, EMPTIED, DELETED = "copy loses a shard", "copy is emptied", "copy is deleted"
TIGHT_DISK, FULL_DISK = "disk gets tight", "disk fills up"

_MIB = 2**20
# For each fault kind: its weight, and its minimum and maximum duration in seconds.
_KINDS = {
    LOST_SHARD: (4, 0.0, 0.0),
    EMPTIED: (2, 0.0, 0.0),
    DELETED: (2, 0.0, 0.0),
    TIGHT_DISK: (3, 60.0, 200.0),
    FULL_DISK: (3, 150.0, 400.0),
    "killed": (5, 0.0, 60.0),
    "frozen": (1, 2.0, 60.0),
    "cluster busy": (1, 1.0, 25.0),
    OUTAGE: (1, OUTAGE_S, OUTAGE_S),
    "abort": (2, 0.0, 0.0),
}
_EVENTS = ("create_index", "block_writes", "begin_reindex", "begin_reindex", "replace_index", "replace_in_stream")


class IndexKind(StrEnum):
    """What an old index is part of."""

    PLAIN = "plain"
    BLOCKED = "blocked"
    TIERED = "tiered"
    EXPIRING = "expiring"
    SHRINKING = "shrinking"
    POLICY_SERIES = "policy-series"
    IMPLICIT_SERIES = "implicit-series"
    CRON_SERIES = "cron-series"
    STREAM = "stream"


@dataclass(frozen=True, slots=True, kw_only=True)
class RebuildScenario(TrialScenario):
    """The scenario of a rebuild trial.

    `kinds`: the kind of each index.
    `due_s`: when the policy of an expiring or shrinking index acts, and when that of a series may roll it over.
    `follows_advice`: the operator makes a write index explicit when Shardlift asks for that.
    `has_catch_all`: an index template matches every name, and the template of an ISM policy matches every copy.
    """

    kinds: tuple[IndexKind, ...]
    due_s: float
    follows_advice: bool
    has_catch_all: bool
    mishaps: tuple[TriggeredFault, ...]

    @property
    def images(self) -> tuple[Image, ...]:
        return _ISM_IMAGES if has_ism(self.seed) else _ILM_IMAGES

    def has_only_faults(self, *kinds: str) -> bool:
        """Return whether Shardlift can work without interruption, apart from damage to a copy and these faults."""
        harmless = {LOST_SHARD, EMPTIED, DELETED, "abort", *kinds}
        is_calm = self.rest == Rest() and not has_ailments(self.seed) and not has_delays(self.seed)
        return is_calm and all(mishap.fault.kind in harmless for mishap in self.mishaps)

    def __str__(self) -> str:
        lines = [f"policies are due after {self.due_s:.0f} s", *map(str, self.mishaps)]
        return "\n  ".join((TrialScenario.__str__(self), *lines))


def generate_rebuild_scenario(seed: int) -> RebuildScenario:
    """Generate the scenario for a seed. One in ten has no faults."""
    rng = random.Random(seed)  # noqa: S311  (seeded for reproducibility)
    kinds = rng.sample(list(IndexKind), rng.randint(1, 3))
    count = rng.randint(1, 4) if seed % 10 and not has_only_policy(seed) else 0
    mishaps = [_generate_fault(rng) for _ in range(count)]
    if count and flip_coin(rng, 0.4):  # it makes the swap wait
        snapshot = ScenarioFault(0.0, "snapshot", for_s=rng.uniform(60, 300))
        mishaps.append(TriggeredFault("begin_reindex", 0, 0, snapshot))
    return RebuildScenario(
        seed=seed,
        nodes=tuple(ScenarioNode(("master", "data", "ingest"), f"zone-{zone}", 4.0) for zone in "abc"),
        indices=tuple(
            ScenarioIndex(_make_name(kind), rng.randint(1, 2), rng.randint(0, 1), rng.choice((1, 20, 100)) * _MIB)
            for kind in kinds
        ),
        strategy=Strategy.IN_PLACE,
        writes_every_s=1.0,
        rest=Rest(0.01, 0.01, 0.01) if count and flip_coin(rng, 0.2) else Rest(),
        must_succeed=has_only_policy(seed),
        kinds=tuple(kinds),
        due_s=rng.choice((rng.uniform(0, 120), rng.uniform(0, 120), 10 * 86_400)),
        follows_advice=flip_coin(rng, 0.5),
        has_catch_all=flip_coin(rng, 0.3),
        mishaps=tuple(mishaps),
    )


def _make_name(kind: IndexKind) -> str:
    if kind is IndexKind.STREAM:
        return f".ds-{kind}-000001"
    return f"{kind}-000002" if kind.endswith("series") else kind


def _generate_fault(rng: random.Random) -> TriggeredFault:
    (kind,) = rng.choices(list(_KINDS), [weight for weight, _, _ in _KINDS.values()])
    _, min_s, max_s = _KINDS[kind]
    fault = ScenarioFault(
        at_s=rng.choice((0.0, 0.0, rng.uniform(0, 3), rng.uniform(0, 60))),
        kind=kind,
        value="locked" if kind == OUTAGE else "",
        for_s=rng.uniform(min_s, max_s),
    )
    return TriggeredFault(rng.choice(_EVENTS), 0, rng.randint(0, 8), fault)
