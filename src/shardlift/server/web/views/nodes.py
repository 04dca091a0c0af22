"""The progress chart of a task: a timeline bar per node, or a grid of squares if there are many nodes."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from statistics import median

from shardlift.model import NodePlan, Plan, StepRow, StepStatus, SubStep, Task, TaskStatus
from shardlift.planning.estimates.bytes_moved import bytes_left, bytes_moved
from shardlift.server.web.views.plots import Axis, Curve, growth, round_up, speed
from shardlift.summary.data import State
from shardlift.summary.interruptions import overlaid
from shardlift.summary.pace import Part, begun_rows, parts_of, work_s
from shardlift.summary.phase import Phase
from shardlift.summary.standing import Standing
from shardlift.summary.wording import count, size, span, text, when

BARS_MAX, NUMBERS_MAX = 24, 299
PHASES = {
    "ready": ("preparing", "Preparation"),
    "away": ("down", "Down"),
    "back": ("recovering", "Recovery"),
    "hold": ("waiting", "Waiting for an operator"),
    "held": ("waiting", "Waiting for a maintenance window or a gate"),
    "fail": ("failed", "Failed"),
}
_MINUTE_S = 60
_DIGITS = re.compile(r"[0-9]+")

Span = tuple[float, float]


@dataclass(frozen=True, slots=True)
class Lane:
    """One node's row in the chart.

    `state` is done, now, bad or later, and `word` is its display label. `plan` is the node's estimated time span.
    """

    name: str
    state: str
    word: str
    parts: tuple[Part, ...] = ()
    plan: Span | None = None

    @property
    def took_s(self) -> float:
        """The seconds spent on the node, excluding time spent waiting for an operator."""
        return work_s(self.parts)


@dataclass(frozen=True, slots=True)
class Zone:
    """One zone of the node grid. `squares` holds each node's position in the plan, HTML class and lane."""

    name: str
    words: str
    squares: tuple[tuple[int, str, Lane], ...]


@dataclass(frozen=True, slots=True)
class Picture:
    """The data for a task's progress chart.

    `axis` is None until some node has a time. `zones` is set only for the grid view, and `shades` is its color legend.
    """

    lanes: tuple[Lane, ...]
    axis: Axis | None
    curves: tuple[Curve, ...] = ()
    zones: tuple[Zone, ...] = ()
    shades: tuple[str, ...] = ()

    @property
    def away(self) -> list[Part]:
        """The periods in which a node was down, drawn as bands behind the curves."""
        return [] if self.zones else [part for lane in self.lanes for part in lane.parts if part.phase == "away"]


def picture(
    standing: Standing,
    task: Task,
    guess_s: Sequence[float] = (),
    *,
    squares: bool = False,
    over: Mapping[str, Sequence[Part]] | None = None,
) -> Picture:
    """Build the progress chart for a task.

    `guess_s` has the estimated seconds for each batch, used until the task has its own measurements. `over` has each
    node's failed attempts and waits, which are drawn on top.
    """
    now, expected, done = standing.now.timestamp(), _expected(standing, task, guess_s), set(standing.done)
    lanes = tuple(
        _lane(standing, task, node, expected.get(node.name), done=node.name in done) for node in task.plan.nodes
    )
    zones, shades = _zones(standing, lanes) if squares or len(lanes) > BARS_MAX else ((), ())
    if over:
        lanes = tuple(replace(lane, parts=overlaid(lane.parts, over.get(lane.name, ()))) for lane in lanes)
    spans = [*((part.begin, part.end) for lane in lanes for part in lane.parts), *expected.values()]
    if not spans:
        return Picture(lanes, None, (), zones, shades)
    begin, end = min(one[0] for one in spans), max(one[1] for one in spans)
    lasts = task.status is TaskStatus.RUNNING and task.begun_at is not None
    work = [(part.begin, part.end) for lane in lanes for part in lane.parts if part.phase not in {"hold", "held"}]
    work += expected.values()
    axis = Axis.over(begin, max(end, now), now, work=work) if lasts else Axis.over(begin, end, work=work)
    return Picture(lanes, axis, tuple(_curves(standing, task, lanes, axis)), zones, shades)


def planned(plan: Plan, batches_s: Sequence[float]) -> Picture:
    """Build the timeline chart for a plan that has not started."""
    spans = _one_after_the_other(plan, batches_s, 0)
    lanes = tuple(Lane(node.name, "later", _moves(node), plan=spans[node.name]) for node in plan.nodes)
    return Picture(lanes, Axis.over(0, sum(batches_s), relative=True))


def _moves(node: NodePlan) -> str:
    if node.leaving and node.leaving.copies:
        return text("gives {}", size(node.leaving.size_bytes))
    if node.fresh_data or node.host:
        return "rejoins empty"
    return "will be repaired" if node.repair else "keeps its data"


def _expected(standing: Standing, task: Task, guess_s: Sequence[float]) -> dict[str, Span]:
    """Estimate each node's start and end time. Empty while that depends on an operator or on cluster load."""
    if standing.phase not in {Phase.RUNS, Phase.WINDOW} or standing.trouble is not None:
        return {}
    begin = max(standing.now, task.hold_until or standing.now).timestamp()
    guessed = guess_s if task.begun_at is None and standing.phase is Phase.WINDOW else ()
    return _one_after_the_other(task.plan, guessed if standing.eta is None else standing.eta.batches_s, begin)


def _one_after_the_other(plan: Plan, batches_s: Sequence[float], begin: float) -> dict[str, Span]:
    spans: dict[str, Span] = {}
    for batch, left_s in zip(plan.batches, batches_s, strict=False):
        spans |= {node.name: (begin, begin + left_s) for node in batch if left_s}
        begin += left_s
    return spans


def _lane(standing: Standing, task: Task, node: NodePlan, plan: Span | None, *, done: bool) -> Lane:
    rows = begun_rows(task, node)
    parts = parts_of(task, node, standing.now)
    if done:
        return Lane(node.name, "done", span(parts[-1].end - parts[0].begin) if parts else "done", parts)
    if any(row.status is StepStatus.FAILED for row in rows):
        return Lane(node.name, "bad", "rejected" if task.rejected else PHASES["fail"][0], parts)
    if parts and task.status is TaskStatus.RUNNING:
        gives = rows[-1].order == SubStep.DATA_MIGRATION and node.leaving is not None and node.leaving.copies > 0
        return Lane(node.name, "now", "evacuating" if gives else PHASES[parts[-1].phase][0], parts, plan)
    if plan is not None:
        return Lane(
            node.name, "later", text("about {}", when(datetime.fromtimestamp(plan[0], UTC), standing.now)), (), plan
        )
    return Lane(node.name, "later", "unchanged" if standing.is_idle else "waiting", parts)


def _curves(standing: Standing, task: Task, lanes: Sequence[Lane], axis: Axis) -> Iterator[Curve]:
    series, until = standing.series, min(standing.now, task.ended_at or standing.now).timestamp()
    last = max((lane.plan[1] for lane in lanes if lane.plan), default=None)
    if len(lanes) > BARS_MAX and task.begun_at is not None:
        ends = sorted(lane.parts[-1].end for lane in lanes if lane.state == "done" and lane.parts)
        each = len(ends) // 100 + 1
        done = [(task.begun_at.timestamp(), 0), *((end, at) for at, end in enumerate(ends, 1) if at % each == 0)]
        expected = [] if last is None else [(until, len(ends)), (last, len(lanes))]
        yield growth(
            "Nodes done", axis, [*done, (until, len(ends))], expected, now=str(len(ends)), note=f"of {len(lanes)}"
        )
    moved, left = bytes_moved(task), bytes_left(task) if task.status is TaskStatus.RUNNING else 0
    if (
        task.begun_at is not None
        and series.points
        and any(node.leaving and node.leaving.size_bytes for node in task.plan.nodes)
    ):
        so_far = [(task.begun_at.timestamp(), 0), *((one.at.timestamp(), one.bytes_moved) for one in series.points)]
        rest = [(until, moved), (last, moved + left)] if last is not None and left else []
        note = text("{} in total", size(moved + left)) if left else ""
        yield growth("Data moved", axis, [*so_far, (until, moved)], rest, now=size(moved), note=note)
    now = standing.seen.load if task.status is TaskStatus.RUNNING else None
    searches = speed("Searches", series, lambda load: load.search_ms, axis, now)
    yield from filter(None, (searches, speed("Writes", series, lambda load: load.write_ms, axis, now)))


def _zones(standing: Standing, lanes: Sequence[Lane]) -> tuple[tuple[Zone, ...], tuple[str, ...]]:
    """Return the node squares grouped by zone, and their legend. Slower nodes get darker shades."""
    times = [lane.took_s for lane in lanes if lane.state == "done"]
    middle_s = median(times) if times else 0
    unit_s = round_up(middle_s) if middle_s < _MINUTE_S else round_up(middle_s / _MINUTE_S) * _MINUTE_S
    limits = (unit_s, 2 * unit_s, 3 * unit_s)
    where: Mapping[str, str] = {node.name: node.zone for node in standing.cluster.nodes}
    found: dict[str, list[tuple[int, str, Lane]]] = {}
    for number, lane in enumerate(lanes, 1):
        shade = f"s{1 + sum(lane.took_s > limit for limit in limits)}" if lane.state == "done" else lane.state
        found.setdefault(where.get(lane.name, ""), []).append((number, shade, lane))
    zones = tuple(
        Zone(
            name,
            f"{sum(lane.state == 'done' for _, _, lane in squares)} of {count(len(squares), 'node')} done",
            tuple(squares),
        )
        for name, squares in found.items()
    )
    return zones, (text("done in {}", span(limits[0])), *map(span, limits[1:]), "longer") if times else ()


def own_numbers(names: Iterable[str]) -> dict[str, str]:
    """Map each name to the short number that distinguishes it from similar names, such as 32 for `es-032.dc1`."""
    alike: dict[str, dict[str, list[str]]] = {}
    for name in names:
        alike.setdefault(_DIGITS.sub("0", name), {})[name] = _DIGITS.findall(name)
    found = {}
    for group in alike.values():
        differ = [at for at, runs in enumerate(zip(*group.values(), strict=True)) if len(set(runs)) > 1]
        for name, runs in group.items():
            number = (runs[differ[-1]].lstrip("0") or "0") if differ else ""
            found[name] = number if len(number) <= len(str(NUMBERS_MAX)) else ""
    return found


def step_state(row: StepRow) -> State:
    """Return the display state that selects a sub-step's icon."""
    states = {StepStatus.WAITING: State.WAITING, StepStatus.RUNNING: State.RUNNING, StepStatus.SUCCESS: State.OK}
    return states.get(row.status, State.TROUBLE)
