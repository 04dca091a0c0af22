"""Generation of upgrade path scenarios from a seed: the releases, the request mode and the faults."""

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
    has_only_delays,
    has_only_policy,
    has_policy,
)

FIRST_SEED = 1_000_000

_MIB = 2**20
_ES = EngineKind.ELASTICSEARCH
_TWO_HOPS = (make_sim_image("1.3.20"), make_sim_image("2.19.4"), make_sim_image("3.4.0"))
# Each path needs an index rebuild before its last hop. The path from 6.8 also needs one before its second.
_PATHS = (
    *[_TWO_HOPS] * 8,
    (make_sim_image("6.8.23", _ES), *_TWO_HOPS),
    tuple(make_sim_image(version, _ES) for version in ("7.10.2", "7.17.29", "8.19.4", "9.1.4")),
)
# For each fault kind: its weight, and its minimum and maximum duration in seconds.
_KINDS = {
    "killed": (6, 0.0, 0.0),
    OUTAGE: (3, OUTAGE_S, OUTAGE_S),
    "frozen": (3, 2.0, 60.0),
    "cluster busy": (1, 1.0, 25.0),
    "node dies": (1, 3.0, 40.0),
    "pause": (1, 0.0, 0.0),
    "resume": (1, 0.0, 0.0),
}
_ABORTS = ("abort", "abort", "abort the task")


class PathRequestMode(StrEnum):
    """How the operator requests the upgrades of a path."""

    PATH = "as an upgrade path"
    QUEUE = "as a queued path"
    SINGLY = "one by one, as a client of CSS"


class RebuildTrigger(StrEnum):
    """How the rebuild of old indices is authorized."""

    AT_ONCE = "the request allows it"
    LATER = "the operator allows it when the path waits"
    APART = "the operator requests it apart"


@dataclass(frozen=True, slots=True)
class PreparationScenario:
    """The download and rehearsal durations of the slowest host for one upgrade.

    `fails`: the step (`download` or `rehearsal`) that fails until the operator repairs the host.
    """

    download_s: float
    rehearsal_s: float
    fails: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class PathScenario(TrialScenario):
    """The scenario of an upgrade path trial.

    `images`: the current release, followed by the target of each hop.
    `second`: whether a second process runs from the start.
    `snapshot_due_s`: when an automatic snapshot is due, or None for never.
    """

    images: tuple[Image, ...]
    request_mode: PathRequestMode
    rebuilding: RebuildTrigger
    rehearse: bool
    preparations: tuple[PreparationScenario, ...]
    mishaps: tuple[TriggeredFault, ...]
    second: bool
    snapshot_due_s: float | None

    @property
    def is_only_delayed(self) -> bool:
        """Whether database outages and short delays are the scenario's only faults.

        In such a scenario, any failure that a broken host did not cause is an invariant violation.
        """
        others = any(triggered_fault.fault.kind != OUTAGE for triggered_fault in self.mishaps)
        others |= has_ailments(self.seed) or (has_delays(self.seed) and not has_only_delays(self.seed))
        return not others and self.rest == Rest() and self.snapshot_due_s is None

    def __str__(self) -> str:
        lines = [f"{' to '.join(image.reference for image in self.images)}, {self.request_mode}"]
        lines.append(f"old indices: {self.rebuilding}")
        lines += [f"hop {number}: {preparation}" for number, preparation in enumerate(self.preparations, 1)]
        lines += [] if self.rehearse else ["without rehearsals"]
        lines += ["a second process runs"] if self.second else []
        lines += [] if self.snapshot_due_s is None else [f"at {self.snapshot_due_s:.0f} s: an automatic snapshot"]
        return "\n  ".join((TrialScenario.__str__(self), *lines, *map(str, self.mishaps)))


def generate_path_scenario(seed: int) -> PathScenario:
    """Generate the scenario for a seed. Out of ten seeds, one has no faults and two have only database outages."""
    rng = random.Random(seed)  # noqa: S311  (seeded for reproducibility)
    no_faults = seed % 10 == 0 or has_only_delays(seed) or has_only_policy(seed)
    delayed = seed % 10 in {1, 2} and not no_faults
    all_faults = not (no_faults or delayed)
    images = rng.choice(_PATHS)
    if has_policy(seed):
        images = _TWO_HOPS if has_ism(seed) else _PATHS[-1]
    mode = rng.choice((PathRequestMode.PATH, PathRequestMode.PATH, PathRequestMode.QUEUE, PathRequestMode.SINGLY))
    batches = flip_coin(rng, 0.15)
    hops = len(images) - 1
    kinds = [OUTAGE] * 4 if delayed else []
    if all_faults:
        kinds = rng.choices(list(_KINDS), [weight for weight, _, _ in _KINDS.values()], k=rng.randint(1, 4))
        kinds += [rng.choice(_ABORTS)] if flip_coin(rng, 0.4) else []
    mishaps = [_generate_triggered_fault(rng, kind, hops, mode) for kind in kinds]
    if kinds and kinds[-1] in _ABORTS and flip_coin(rng, 0.4):
        mishaps.append(TriggeredFault("abort", 0, rng.randint(1, 3), ScenarioFault(0.0, "killed")))
    return PathScenario(
        seed=seed,
        nodes=_build_nodes(batches=batches),
        indices=tuple(
            ScenarioIndex(f"index-{at}", 1, 1, rng.choice((1, 20, 60)) * _MIB, not_on="node-4" if batches else "")
            for at in range(rng.choice((1, 2)))
        ),
        strategy=Strategy.IN_PLACE if batches else rng.choice((Strategy.IN_PLACE, Strategy.AUTO, Strategy.DRAIN)),
        canary=not batches and flip_coin(rng, 0.1),
        writes_every_s=1.0,
        rest=Rest(0.01, 0.01, 0.01, 0.01) if all_faults and flip_coin(rng, 0.25) else Rest(),
        batch_size=2 if batches else 1,
        images=images,
        request_mode=mode,
        rebuilding=RebuildTrigger.APART
        if mode is PathRequestMode.SINGLY
        else rng.choice((RebuildTrigger.AT_ONCE, *RebuildTrigger)),
        rehearse=flip_coin(rng, 0.8),
        preparations=_generate_preparations(rng, hops),
        mishaps=tuple(mishaps),
        second=all_faults and flip_coin(rng, 0.2),
        snapshot_due_s=rng.uniform(1, 300) if all_faults and flip_coin(rng, 0.15) else None,
    )


def _build_nodes(*, batches: bool) -> tuple[ScenarioNode, ...]:
    """Return three nodes, plus a fourth in the first node's zone if the trial uses batches."""
    nodes = tuple(ScenarioNode(("master", "data", "ingest"), f"zone-{zone}", 4.0) for zone in "abc")
    return (*nodes, ScenarioNode(("data", "ingest"), "zone-a", 4.0)) if batches else nodes


def _generate_preparations(rng: random.Random, hops: int) -> tuple[PreparationScenario, ...]:
    """Generate the download and rehearsal durations for each hop.

    One hop takes minutes to prepare, and the others are fast to keep the trial short. In some trials, the preparation
    of one hop fails.
    """
    slow = rng.randrange(hops)
    failing = rng.randrange(hops)
    fails = rng.choice(("", "", "", "download", "rehearsal"))
    return tuple(
        PreparationScenario(
            rng.randint(20, 70) if hop == slow else 3,
            rng.randint(40, 80) if hop == slow else 3,
            fails if hop == failing else "",
        )
        for hop in range(hops)
    )


def _generate_triggered_fault(rng: random.Random, kind: str, hops: int, mode: PathRequestMode) -> TriggeredFault:
    """Generate a fault and the event that triggers it.

    Most triggers fall between tasks, because other trials already cover faults during a task.
    """
    before = rng.randrange(hops)
    during = rng.randint(1, hops)
    events = [
        ("request", 0, 3),
        ("host.download", before, 6),
        ("host.rehearse", before, 6),
        ("hop begins", during, 0),
        ("hop begins", during, 4),
        ("hop begins", during, 120),
        ("hop ends", rng.randint(1, hops - 1), 10),
        ("create_index", hops - 1, 4),
        ("begin_reindex", hops - 1, 4),
        ("replace_index", hops - 1, 4),
        *([("add_repository", 0, 2), ("take_snapshot", 0, 4)] if mode is PathRequestMode.QUEUE else []),
    ]
    after, started, points_max = rng.choice(events)
    _, min_s, max_s = _KINDS.get(kind, (0, 0.0, 0.0))
    fault = ScenarioFault(
        at_s=rng.uniform(0, 10) if flip_coin(rng, 0.3) else 0.0,
        kind=kind,
        where=f"node-{rng.randint(1, 3)}" if kind == "node dies" else "",
        value=rng.choice(("locked", "hanging")) if kind == OUTAGE else "",
        for_s=rng.uniform(min_s, max_s),
    )
    return TriggeredFault(after, started, rng.randint(0, points_max), fault)
