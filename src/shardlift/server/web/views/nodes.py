"""The progress chart of a task: a timeline bar per node, or a grid of squares if there are many nodes."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from statistics import median

from shardlift.model import NodePlan, Plan, StepRow, StepStatus, SubStep, Task, TaskStatus
from shardlift.planning.estimates.transfer_progress import count_bytes_moved, count_bytes_remaining
from shardlift.server.web.views.plots import Axis, Curve, build_cumulative_curve, build_latency_curve, round_up
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import SummaryState
from shardlift.summary.interruptions import overlay_segments
from shardlift.summary.node_timing import TimelineSegment, build_node_timeline, list_started_steps, sum_active_time_s
from shardlift.summary.phase import Phase
from shardlift.summary.wording import format_bytes, format_count, format_time, format_timespan, text

BARS_MAX = 24
NUMBERS_MAX = 299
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
    """One node's row in the progress chart.

    `state`: one of "done", "now", "bad" or "later".
    `state_label`: the display label for the state.
    `plan`: the node's estimated start and end time.
    """

    name: str
    state: str
    state_label: str
    parts: tuple[TimelineSegment, ...] = ()
    plan: Span | None = None

    @property
    def active_duration_s(self) -> float:
        """The seconds spent on the node, excluding time spent waiting for an operator."""
        return sum_active_time_s(self.parts)


@dataclass(frozen=True, slots=True)
class Zone:
    """One zone of the node grid.

    `squares` has one tuple per node: (position in the plan, HTML class, `Lane`).
    """

    name: str
    description: str
    squares: tuple[tuple[int, str, Lane], ...]


@dataclass(frozen=True, slots=True)
class ProgressChart:
    """The data for a task's progress chart.

    `axis` is None until at least one node has a recorded or estimated time span. `zones` is set only for the grid view,
    and `shades` is the grid's color legend.
    """

    lanes: tuple[Lane, ...]
    axis: Axis | None
    curves: tuple[Curve, ...] = ()
    zones: tuple[Zone, ...] = ()
    shades: tuple[str, ...] = ()

    @property
    def down_periods(self) -> list[TimelineSegment]:
        """The periods in which a node was down, drawn as bands behind the curves."""
        return [] if self.zones else [part for lane in self.lanes for part in lane.parts if part.phase == "away"]


def build_task_chart(
    state: ClusterState,
    task: Task,
    estimates_s: Sequence[float] = (),
    *,
    squares: bool = False,
    over: Mapping[str, Sequence[TimelineSegment]] | None = None,
) -> ProgressChart:
    """Build the progress chart for a task.

    `estimates_s`: the estimated seconds for each batch, used until the task has its own measurements.
    `over`: each node's failed attempts and waits, which are drawn over its timeline bar.
    """
    now = state.now.timestamp()
    expected = _estimate_node_spans(state, task, estimates_s)
    done = set(state.finished_nodes)
    lanes = tuple(
        _build_timeline_lane(state, task, node, expected.get(node.name), done=node.name in done)
        for node in task.plan.nodes
    )
    zones, shades = _build_zone_grids(state, lanes) if squares or len(lanes) > BARS_MAX else ((), ())
    if over:
        lanes = tuple(replace(lane, parts=overlay_segments(lane.parts, over.get(lane.name, ()))) for lane in lanes)
    spans = [*((part.begin, part.end) for lane in lanes for part in lane.parts), *expected.values()]
    if not spans:
        return ProgressChart(lanes, None, (), zones, shades)
    begin = min(span[0] for span in spans)
    end = max(span[1] for span in spans)
    is_running = task.status is TaskStatus.RUNNING and task.begun_at is not None
    work = [(part.begin, part.end) for lane in lanes for part in lane.parts if part.phase not in {"hold", "held"}]
    work += expected.values()
    axis = (
        Axis.from_range(begin, max(end, now), now, work=work) if is_running else Axis.from_range(begin, end, work=work)
    )
    return ProgressChart(lanes, axis, tuple(_build_curves(state, task, lanes, axis)), zones, shades)


def build_plan_chart(plan: Plan, batches_s: Sequence[float]) -> ProgressChart:
    """Build the timeline chart for a plan that has not started."""
    spans = _schedule_batches(plan, batches_s, 0)
    lanes = tuple(Lane(node.name, "later", _describe_planned_node(node), plan=spans[node.name]) for node in plan.nodes)
    return ProgressChart(lanes, Axis.from_range(0, sum(batches_s), relative=True))


def _describe_planned_node(node: NodePlan) -> str:
    return text("canary, {}", _describe_data_movement(node)) if node.canary else _describe_data_movement(node)


def _describe_data_movement(node: NodePlan) -> str:
    if node.leaving and node.leaving.copies:
        return text("gives {}", format_bytes(node.leaving.size_bytes))
    if node.fresh_data or node.host:
        return "rejoins empty"
    return "will be repaired" if node.repair else "keeps its data"


def _estimate_node_spans(state: ClusterState, task: Task, estimates_s: Sequence[float]) -> dict[str, Span]:
    """Estimate each node's start and end time.

    Returns an empty dict while the task's progress depends on an operator or on the cluster's load.
    """
    if state.phase not in {Phase.RUNS, Phase.WINDOW} or state.problem is not None:
        return {}
    begin = max(state.now, task.hold_until or state.now).timestamp()
    estimated = estimates_s if task.begun_at is None and state.phase is Phase.WINDOW else ()
    return _schedule_batches(task.plan, estimated if state.eta is None else state.eta.batches_s, begin)


def _schedule_batches(plan: Plan, batches_s: Sequence[float], begin: float) -> dict[str, Span]:
    spans: dict[str, Span] = {}
    for batch, left_s in zip(plan.batches, batches_s, strict=False):
        spans |= {node.name: (begin, begin + left_s) for node in batch if left_s}
        begin += left_s
    return spans


def _build_timeline_lane(state: ClusterState, task: Task, node: NodePlan, plan: Span | None, *, done: bool) -> Lane:
    rows = list_started_steps(task, node)
    parts = build_node_timeline(task, node, state.now)
    if done:
        return Lane(node.name, "done", format_timespan(parts[-1].end - parts[0].begin) if parts else "done", parts)
    if any(row.status is StepStatus.FAILED for row in rows):
        return Lane(node.name, "bad", "rejected" if task.rejected else PHASES["fail"][0], parts)
    if parts and task.status is TaskStatus.RUNNING:
        evacuating = rows[-1].order == SubStep.DATA_MIGRATION and node.leaving is not None and node.leaving.copies > 0
        return Lane(node.name, "now", "evacuating" if evacuating else PHASES[parts[-1].phase][0], parts, plan)
    if plan is not None:
        return Lane(
            node.name, "later", text("about {}", format_time(datetime.fromtimestamp(plan[0], UTC), state.now)), (), plan
        )
    return Lane(node.name, "later", "unchanged" if state.is_idle else "waiting", parts)


def _build_curves(state: ClusterState, task: Task, lanes: Sequence[Lane], axis: Axis) -> Iterator[Curve]:
    series = state.series
    until = min(state.now, task.ended_at or state.now).timestamp()
    last = max((lane.plan[1] for lane in lanes if lane.plan), default=None)
    if len(lanes) > BARS_MAX and task.begun_at is not None:
        ends = sorted(lane.parts[-1].end for lane in lanes if lane.state == "done" and lane.parts)
        stride = len(ends) // 100 + 1
        done = [(task.begun_at.timestamp(), 0), *((end, at) for at, end in enumerate(ends, 1) if at % stride == 0)]
        expected = [] if last is None else [(until, len(ends)), (last, len(lanes))]
        yield build_cumulative_curve(
            "Nodes done", axis, [*done, (until, len(ends))], expected, now=str(len(ends)), note=f"of {len(lanes)}"
        )
    moved = count_bytes_moved(task)
    bytes_left = count_bytes_remaining(task) if task.status is TaskStatus.RUNNING else 0
    if (
        task.begun_at is not None
        and series.points
        and any(node.leaving and node.leaving.size_bytes for node in task.plan.nodes)
    ):
        so_far = [
            (task.begun_at.timestamp(), 0),
            *((point.at.timestamp(), point.bytes_moved) for point in series.points),
        ]
        rest = [(until, moved), (last, moved + bytes_left)] if last is not None and bytes_left else []
        note = text("{} in total", format_bytes(moved + bytes_left)) if bytes_left else ""
        yield build_cumulative_curve(
            "Data moved", axis, [*so_far, (until, moved)], rest, now=format_bytes(moved), note=note
        )
    now = state.reading.load if task.status is TaskStatus.RUNNING else None
    searches = build_latency_curve("Searches", series, lambda load: load.search_ms, axis, now, now_s=until)
    writes = build_latency_curve("Writes", series, lambda load: load.write_ms, axis, now, now_s=until)
    yield from filter(None, (searches, writes))


def _build_zone_grids(state: ClusterState, lanes: Sequence[Lane]) -> tuple[tuple[Zone, ...], tuple[str, ...]]:
    """Return the node squares grouped by zone, and their legend. Slower nodes get darker shades."""
    times = [lane.active_duration_s for lane in lanes if lane.state == "done"]
    median_s = median(times) if times else 0
    unit_s = round_up(median_s) if median_s < _MINUTE_S else round_up(median_s / _MINUTE_S) * _MINUTE_S
    limits = (unit_s, 2 * unit_s, 3 * unit_s)
    zone_by_node: Mapping[str, str] = {node.name: node.zone for node in state.cluster.nodes}
    cells_by_zone: dict[str, list[tuple[int, str, Lane]]] = {}
    for number, lane in enumerate(lanes, 1):
        shade = (
            f"s{1 + sum(lane.active_duration_s > limit for limit in limits)}" if lane.state == "done" else lane.state
        )
        cells_by_zone.setdefault(zone_by_node.get(lane.name, ""), []).append((number, shade, lane))
    zones = tuple(
        Zone(
            name,
            f"{sum(lane.state == 'done' for _, _, lane in squares)} of {format_count(len(squares), 'node')} done",
            tuple(squares),
        )
        for name, squares in cells_by_zone.items()
    )
    return zones, (
        text("done in {}", format_timespan(limits[0])),
        *map(format_timespan, limits[1:]),
        "longer",
    ) if times else ()


def extract_node_numbers(names: Iterable[str]) -> dict[str, str]:
    """Map each name to the short number that distinguishes it from similar names, such as 32 for `es-032.dc1`."""
    by_pattern: dict[str, dict[str, list[str]]] = {}
    for name in names:
        by_pattern.setdefault(_DIGITS.sub("0", name), {})[name] = _DIGITS.findall(name)
    numbers = {}
    for group in by_pattern.values():
        differ = [at for at, runs in enumerate(zip(*group.values(), strict=True)) if len(set(runs)) > 1]
        for name, runs in group.items():
            number = (runs[differ[-1]].lstrip("0") or "0") if differ else ""
            numbers[name] = number if len(number) <= len(str(NUMBERS_MAX)) else ""
    return numbers


def get_step_state(row: StepRow) -> SummaryState:
    """Return the display state that selects a sub-step's icon."""
    states = {
        StepStatus.WAITING: SummaryState.WAITING,
        StepStatus.RUNNING: SummaryState.RUNNING,
        StepStatus.SUCCESS: SummaryState.OK,
    }
    return states.get(row.status, SummaryState.TROUBLE)
