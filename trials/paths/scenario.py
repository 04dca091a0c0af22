"""Generation of upgrade path scenarios from a seed: the releases, the request mode and the faults."""

from __future__ import annotations

import random
from dataclasses import dataclass
from enum import StrEnum

from shardlift.model import EngineKind, Image, Strategy
from shardlift.simulator.build import sim_image
from trials.scenario import OUTAGE, OUTAGE_S, Fault, IndexDraw, Mishap, NodeDraw, Rest, Scenario, chance

FIRST_SEED = 1_000_000

_MIB = 2**20
_ES = EngineKind.ELASTICSEARCH
_TWO_HOPS = (sim_image("1.3.20"), sim_image("2.19.4"), sim_image("3.4.0"))
# Each path needs an index rebuild before its last hop. The path from 6.8 also needs one before its second.
_PATHS = (
    *[_TWO_HOPS] * 8,
    (sim_image("6.8.23", _ES), *_TWO_HOPS),
    tuple(sim_image(version, _ES) for version in ("7.10.2", "7.17.29", "8.19.4", "9.1.4")),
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


class Asking(StrEnum):
    """How the operator requests the upgrades of a path."""

    PATH = "as an upgrade path"
    QUEUE = "as a queued path with a snapshot first"
    SINGLY = "one by one, as a client of CSS"


class Rebuilding(StrEnum):
    """How the rebuild of old indices is authorized."""

    AT_ONCE = "the request allows it"
    LATER = "the operator allows it when the path waits"
    APART = "the operator requests it apart"


@dataclass(frozen=True, slots=True)
class Preparation:
    """The download and rehearsal durations of the slowest host for one upgrade.

    `fails`: the step (`download` or `rehearsal`) that fails until the operator repairs the host.
    """

    download_s: float
    rehearsal_s: float
    fails: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class PathScenario(Scenario):
    """The scenario of an upgrade path trial.

    `images`: the current release, followed by the target of each hop.
    `second`: whether a second process runs from the start.
    `snapshot_due_s`: when an automatic snapshot is due, or None for never.
    """

    images: tuple[Image, ...]
    asking: Asking
    rebuilding: Rebuilding
    rehearse: bool
    preparations: tuple[Preparation, ...]
    mishaps: tuple[Mishap, ...]
    second: bool
    snapshot_due_s: float | None

    @property
    def only_delayed(self) -> bool:
        """Whether database outages are the only faults, in which case only a broken host may cause a failure."""
        others = any(one.fault.kind != OUTAGE for one in self.mishaps)
        return not others and self.rest == Rest() and self.snapshot_due_s is None

    def __str__(self) -> str:
        lines = [f"{' to '.join(image.reference for image in self.images)}, {self.asking}"]
        lines.append(f"old indices: {self.rebuilding}")
        lines += [f"hop {number}: {one}" for number, one in enumerate(self.preparations, 1)]
        lines += [] if self.rehearse else ["without rehearsals"]
        lines += ["a second process runs"] if self.second else []
        lines += [] if self.snapshot_due_s is None else [f"at {self.snapshot_due_s:.0f} s: an automatic snapshot"]
        return "\n  ".join((Scenario.__str__(self), *lines, *map(str, self.mishaps)))


def draw_path(seed: int) -> PathScenario:
    """Generate the scenario for a seed. Out of ten seeds, one has no faults and two have only database outages."""
    dice = random.Random(seed)  # noqa: S311  (seeded for reproducibility)
    calm, delayed = seed % 10 == 0, seed % 10 in {1, 2}
    rough = not (calm or delayed)
    images, asking = dice.choice(_PATHS), dice.choice((Asking.PATH, Asking.PATH, Asking.QUEUE, Asking.SINGLY))
    batches = chance(dice, 0.15)
    hops = len(images) - 1
    kinds = [OUTAGE] * 4 if delayed else []
    if rough:
        kinds = dice.choices(list(_KINDS), [weight for weight, _, _ in _KINDS.values()], k=dice.randint(1, 4))
        kinds += [dice.choice(_ABORTS)] if chance(dice, 0.4) else []
    mishaps = [_mishap(dice, kind, hops, asking) for kind in kinds]
    if kinds and kinds[-1] in _ABORTS and chance(dice, 0.4):
        mishaps.append(Mishap("abort", 0, dice.randint(1, 3), Fault(0.0, "killed")))
    return PathScenario(
        seed=seed,
        nodes=_nodes(batches=batches),
        indices=tuple(
            IndexDraw(f"index-{at}", 1, 1, dice.choice((1, 20, 60)) * _MIB, not_on="node-4" if batches else "")
            for at in range(dice.choice((1, 2)))
        ),
        strategy=Strategy.IN_PLACE if batches else dice.choice((Strategy.IN_PLACE, Strategy.AUTO, Strategy.DRAIN)),
        canary=not batches and chance(dice, 0.1),
        writes_every_s=1.0,
        rest=Rest(0.01, 0.01, 0.01, 0.01) if rough and chance(dice, 0.25) else Rest(),
        batch_size=2 if batches else 1,
        images=images,
        asking=asking,
        rebuilding=Rebuilding.APART if asking is Asking.SINGLY else dice.choice((Rebuilding.AT_ONCE, *Rebuilding)),
        rehearse=chance(dice, 0.8),
        preparations=_preparations(dice, hops),
        mishaps=tuple(mishaps),
        second=rough and chance(dice, 0.2),
        snapshot_due_s=dice.uniform(1, 300) if rough and chance(dice, 0.15) else None,
    )


def _nodes(*, batches: bool) -> tuple[NodeDraw, ...]:
    """Return three nodes, plus a fourth in the first node's zone if the trial uses batches."""
    nodes = tuple(NodeDraw(("master", "data", "ingest"), f"zone-{zone}", 4.0) for zone in "abc")
    return (*nodes, NodeDraw(("data", "ingest"), "zone-a", 4.0)) if batches else nodes


def _preparations(dice: random.Random, hops: int) -> tuple[Preparation, ...]:
    """Generate the host preparation for each hop: one takes minutes, and in some trials one fails.

    The others are fast, to keep the trial short.
    """
    slow, failing = dice.randrange(hops), dice.randrange(hops)
    fails = dice.choice(("", "", "", "download", "rehearsal"))
    return tuple(
        Preparation(
            dice.randint(20, 70) if hop == slow else 3,
            dice.randint(40, 80) if hop == slow else 3,
            fails if hop == failing else "",
        )
        for hop in range(hops)
    )


def _mishap(dice: random.Random, kind: str, hops: int, asking: Asking) -> Mishap:
    """Generate a fault, favoring the periods between tasks, because the other trials cover the tasks themselves."""
    before, during = dice.randrange(hops), dice.randint(1, hops)
    events = [
        ("request", 0, 3),
        ("host.download", before, 6),
        ("host.rehearse", before, 6),
        ("hop begins", during, 0),
        ("hop begins", during, 4),
        ("hop begins", during, 120),
        ("hop ends", dice.randint(1, hops - 1), 10),
        ("create_index", hops - 1, 4),
        ("begin_reindex", hops - 1, 4),
        ("replace_index", hops - 1, 4),
        *([("add_repository", 0, 2), ("take_snapshot", 0, 4)] if asking is Asking.QUEUE else []),
    ]
    after, begun, points_max = dice.choice(events)
    _, least_s, most_s = _KINDS.get(kind, (0, 0.0, 0.0))
    fault = Fault(
        at_s=dice.uniform(0, 10) if chance(dice, 0.3) else 0.0,
        kind=kind,
        where=f"node-{dice.randint(1, 3)}" if kind == "node dies" else "",
        value=dice.choice(("locked", "hanging")) if kind == OUTAGE else "",
        for_s=dice.uniform(least_s, most_s),
    )
    return Mishap(after, begun, dice.randint(0, points_max), fault)
