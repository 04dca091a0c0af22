"""Draws the scenario of a seed with several hops: the releases, how the operator asks for them, and the faults."""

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
# Each needs new indices before its last hop. The one from 6.8 also needs them before its second.
_PATHS = (
    *[_TWO_HOPS] * 8,
    (sim_image("6.8.23", _ES), *_TWO_HOPS),
    tuple(sim_image(version, _ES) for version in ("7.10.2", "7.17.29", "8.19.4", "9.1.4")),
)
# The faults, how often each is drawn, and for how many seconds it lasts.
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
    """How the operator asks for the hops."""

    PATH = "as an upgrade path"
    QUEUE = "as a queued path with a snapshot first"
    SINGLY = "one by one, as a client of CSS"


class Rebuilding(StrEnum):
    """Who decides that old indices are rebuilt."""

    AT_ONCE = "the request allows it"
    LATER = "the operator allows it when the path waits"
    APART = "the operator requests it apart"


@dataclass(frozen=True, slots=True)
class Preparation:
    """How long the slowest host needs for one hop. `fails`: `download` or `rehearsal`, until a person repairs it."""

    download_s: float
    rehearsal_s: float
    fails: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class PathScenario(Scenario):
    """`images`: the present release, then that of each hop. `second`: two processes run from the beginning.

    `snapshot_due_s`: when an automatic snapshot is due, None for never.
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
        """Whether nothing but the database disturbs the work. Then only a broken host may make something fail."""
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
    """Return the scenario of a seed. Of ten seeds, one has no fault, and two have only a database that waits."""
    dice = random.Random(seed)  # noqa: S311  (repeatable on purpose)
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
    """Return three nodes. For a batch, the first gets a neighbour in its zone."""
    nodes = tuple(NodeDraw(("master", "data", "ingest"), f"zone-{zone}", 4.0) for zone in "abc")
    return (*nodes, NodeDraw(("data", "ingest"), "zone-a", 4.0)) if batches else nodes


def _preparations(dice: random.Random, hops: int) -> tuple[Preparation, ...]:
    """Let one hop take minutes, and let one fail in some trials. The others are quick, to keep the trial small."""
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
    """Aim at the moments between tasks more often than at tasks, which the other trials cover."""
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
