"""The summary of a whole upgrade, at each approval and at the end: its ways back, what is left, and its changes."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import zip_longest

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import command, quote_name
from shardlift.model import Finding, SubStep, Task, TaskStatus, UpgradePathStatus
from shardlift.model.configuration_edits import EDITS_REMEDY, list_configuration_edits
from shardlift.model.finding import FindingTopic, Timing
from shardlift.model.release_order import get_engine_of_version
from shardlift.planning.advice.way_back import RestoreSource, list_way_back_steps
from shardlift.planning.paths.version_advice import is_advice_for_version
from shardlift.planning.restore_points import RestorePoint, list_source_versions
from shardlift.planning.rules.read_only_indices import list_read_only_indices
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import Changes, Fact, Step, Summary, WayBack
from shardlift.summary.phase import Phase
from shardlift.summary.policies import iter_policy_steps
from shardlift.summary.rebuild_summary import iter_warning_steps, list_renames, list_snapshots
from shardlift.summary.recovery_options import describe_missing_sources
from shardlift.summary.whole_upgrade import WholeUpgrade, measure_duration_s
from shardlift.summary.wording import (
    as_advice,
    as_message,
    format_count,
    format_engine_version,
    format_rounded_duration,
    format_timespan,
    join_text,
    text,
    to_sentence,
)

_AFTER_LAST_NODE = "The final summary has the request for this, which works only once all nodes are upgraded."


def add_aftermath(summary: Summary, cluster_state: ClusterState, upgrade: WholeUpgrade | None) -> Summary:
    if upgrade is None:
        return summary
    ways_back = tuple(_describe_way_back(point, cluster_state, upgrade) for point in upgrade.restore_points)
    last_resort = None
    if ways_back and upgrade.tasks and cluster_state.phase is Phase.DONE:
        latest = next((way for way in reversed(ways_back) if way.snapshots), ways_back[-1])
        title = "The way back after that" if upgrade.tasks[-1].plan.keeps else "The way back"
        last_resort = Step(title, latest.text, commands=latest.commands)
    return replace(
        summary,
        facts=tuple(_cover_all_hops(fact, cluster_state, upgrade) for fact in summary.facts),
        ways_back=ways_back,
        last_resort=last_resort,
        afterward=tuple(dict.fromkeys(_iter_remaining_steps(upgrade))),
        changes=tuple(changes for changes in _iter_changes(upgrade, cluster_state) if changes.lines),
    )


def _cover_all_hops(fact: Fact, cluster_state: ClusterState, upgrade: WholeUpgrade) -> Fact:
    """Replace the duration of a path's last hop with that of the whole path."""
    path, task = cluster_state.path, cluster_state.task
    if fact.label != "Duration" or path is None or task is None or path.hops[-1].task_id != task.id:
        return fact
    hops = [hop for hop in upgrade.tasks if path.find_hop_number(hop.id)]
    if len(hops) < len(path.hops) or len(hops) == 1:
        return fact
    took = format_timespan(measure_duration_s(hops, cluster_state.now))
    return Fact(fact.label, took, text("{} hops, of which the last took {}", len(hops), fact.answer))


# The ways back


def _describe_way_back(point: RestorePoint, cluster_state: ClusterState, upgrade: WholeUpgrade) -> WayBack:
    engine = get_engine_of_version(point.version)
    reference = f"{engine}:{point.version}"
    is_same_engine = engine is cluster_state.cluster.engine
    version = str(point.version) if is_same_engine else format_engine_version(engine, point.version)
    lost = text("The snapshot {} no longer exists, or cannot be restored.", format_names(point.lost))
    if not point.snapshots:
        listing = command("shardlift snapshot list {}", cluster_state.cluster.name)
        cause = lost if point.lost else "No known snapshot holds the indices as they were before the upgrade."
        advice = as_message(f"For one that {version} can restore, see `{listing}`")
        return WayBack(reference, (), join_text((cause, advice)), (listing,))
    noun, pronoun = ("snapshot", "It") if len(point.snapshots) == 1 else ("snapshots", "The oldest")
    age = point.taken_at and format_rounded_duration((cluster_state.now - point.taken_at).total_seconds())
    verb = "For the indices before their rebuild, restore" if point.is_before_rebuild else "Restore"
    names = format_names(point.snapshots)
    if point.repositories:
        names += f" from repository {format_names([*map(quote_name, point.repositories)])}"
    sentences = (
        text("{} the {} {} into a new cluster that runs {}.", verb, noun, names, version),
        text("{} is {} old, and later writes are lost.", pronoun, age) if age else "",
        _describe_gap(point),
        lost if point.lost else "",
        f"{describe_missing_sources(point.lost_mounts)}." if point.lost_mounts else "",
        "Whether it has all indices is unknown." if point.missing is None and point.is_verified else "",
        "" if point.is_verified else "Shardlift could not check that it still exists, or that it has all indices.",
        "No task recorded the start of this upgrade, so verify that it is older." if point.is_estimated else "",
    )
    source = upgrade.sources.get(point.snapshots) or RestoreSource(point.snapshots[0])
    instructions = list_way_back_steps(cluster_state.cluster, reference, source)
    steps = tuple(Step(step.title, step.text, step.command) for step in instructions)
    show = command("shardlift task show {} --verbose", upgrade.task_id) if upgrade.task_id else ""
    return WayBack(reference, point.snapshots, join_text(sentences), steps=steps, steps_command=show)


def _describe_gap(point: RestorePoint) -> str:
    if point.missing:
        count = format_count(len(point.missing), "index is", "indices are")
        return text("{} in no snapshot: {}.", count, format_names([*map(quote_name, point.missing)]))
    count = format_count(point.recorded_gap, "index was", "indices were")
    return f"When the upgrade started, {count} in no snapshot." if point.recorded_gap else ""


# What is left to do


def _iter_remaining_steps(upgrade: WholeUpgrade) -> Iterator[Step]:
    """Yield the steps of all hops. Advice that names a version is omitted once the cluster has moved on from it."""
    tasks = upgrade.completing_tasks
    for task, following in zip_longest(tasks, tasks[1:]):
        for finding in task.plan.findings:
            if task is not upgrade.tasks[0] and _is_due_before_approval(finding, task):
                step = _build_step(finding, finding.remedy)
                yield replace(step, title=text("Before you approve: {}", step.title))
            elif finding.afterward and not (following and finding.topic is FindingTopic.DASHBOARDS):
                step = _build_step(finding, finding.afterward)
                is_early = step.commands and task.status is TaskStatus.RUNNING  # the old nodes would reject a request
                yield replace(step, text=_AFTER_LAST_NODE, commands=()) if is_early else step
    for task in upgrade.tasks[:-1]:  # the last one reports them in its own note
        yield from iter_policy_steps(task)
    yield from iter_warning_steps(upgrade.rebuilds)


def _is_due_before_approval(finding: Finding, task: Task) -> bool:
    """Return whether this is the last chance to follow advice that the first check has withheld."""
    is_open = task.status is TaskStatus.RUNNING and finding.timing is Timing.BEFORE
    return is_open and is_advice_for_version(finding, next(iter(list_source_versions(task)), None))


def _build_step(finding: Finding, advice: str) -> Step:
    commands = tuple(line for line in finding.commands if line in advice)
    title = as_message(to_sentence(finding.reason).removesuffix("."))
    return Step(title, as_advice(advice), rule=finding.rule, commands=commands)


# What has changed


def _iter_changes(upgrade: WholeUpgrade, cluster_state: ClusterState) -> Iterator[Changes]:
    yield list_renames(upgrade.rebuilds)
    findings = [finding for task in upgrade.completing_tasks for finding in task.plan.findings]
    yield Changes("Read-only indices", list_read_only_indices(findings))
    edits = dict.fromkeys(edit for task in upgrade.tasks for edit in _list_edits(task, upgrade))
    yield Changes("Configuration edits", tuple(edits), to_sentence(EDITS_REMEDY))
    path = cluster_state.path
    is_path_running = path is not None and path.status is UpgradePathStatus.RUNNING and path.begun < len(path.hops)
    if cluster_state.phase not in {Phase.APPROVAL, Phase.FAILED} and not is_path_running:
        yield list_snapshots(upgrade.own_snapshots, cluster_state.cluster.name)


def _list_edits(task: Task, upgrade: WholeUpgrade) -> Sequence[str]:
    """Return a task's edits. Its sub-steps have them if it has ended early, or was stored before any host was read."""
    if task in upgrade.completing_tasks and (edits := list_configuration_edits(task.plan.findings)):
        return edits
    restored = (row.evidence.get("translated") for row in task.steps if row.order == SubStep.CONFIGURATION_RESTORATION)
    return [str(edit) for edits_of_node in restored if isinstance(edits_of_node, list) for edit in edits_of_node]
