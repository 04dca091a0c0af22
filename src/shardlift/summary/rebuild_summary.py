"""Summaries of an index rebuild that an operator has requested, while it runs and afterward."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime

from shardlift.errors import deserialize_error
from shardlift.messages.quoting import command
from shardlift.messages.rebuilds import UPDATE_DELETION_JOBS, describe_snapshot_location, describe_snapshot_retention
from shardlift.messages.remedy import get_commands
from shardlift.model import Image
from shardlift.model.job import Job, JobStatus
from shardlift.model.reindexing import RebuildResult
from shardlift.model.snapshot_request import SnapshotRequest
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import ActionKind, Changes, Fact, Step, Summary, SummaryAction, SummaryState
from shardlift.summary.facts import build_action_required_fact
from shardlift.summary.pauses import make_cluster_control, summarize_paused_job
from shardlift.summary.wording import (
    as_advice,
    as_message,
    format_count,
    format_time_phrase,
    format_timespan,
    join_text,
    text,
    to_sentence,
)

_OUTCOMES = {
    JobStatus.SUCCESS: (SummaryState.OK, "has finished"),
    JobStatus.ABORTED: (SummaryState.UNKNOWN, "was stopped"),
    JobStatus.FAILED: (SummaryState.TROUBLE, "failed"),
}


def describe_rebuild_progress(job: Job) -> str:
    """Return what a running rebuild is doing, such as "rebuilding books, 1 of 3: 500 of 2,000 documents"."""
    if job.aborting:
        return "stopping the rebuild, and allowing writes again"
    if job.at_rest and job.current_wait is None:
        return "about to continue"
    done, total = job.progress.get("done_documents"), job.progress.get("total_documents")
    documents = f": {done:,} of {format_count(total, 'document')}" if isinstance(total, int) and total else ""
    return f"{job.progress.get('stage', 'preparing the index rebuild')}{documents}"


def add_rebuild(summary: Summary, cluster_state: ClusterState, target: Image | None, *, may_act: bool) -> Summary:
    """Replace the summary while a rebuild runs, unless the cluster has a problem. Afterward, add why it ended early.

    `target` is the image that it was requested for, if that is known.
    """
    if (job := cluster_state.rebuild) is None:
        return summary
    if not cluster_state.is_rebuilding:
        summary = replace(summary, steps=(*summary.steps, *_iter_failure_steps(job, cluster_state)))
    elif cluster_state.problem is None:
        summary = _summarize_running_rebuild(job, cluster_state, target, may_act=may_act)
    else:
        step = Step("Indices are being rebuilt", _describe_progress(job), actions=_list_actions(job, cluster_state))
        summary = replace(summary, steps=(*summary.steps, step))
    return summary


def add_rebuild_results(
    summary: Summary, cluster: str, jobs: Sequence[Job], snapshots: Sequence[SnapshotRequest]
) -> Summary:
    """Add the warnings, renames and snapshots of these rebuilds, which start with the oldest."""
    results = [result for job in jobs for result in job.results]
    changes = {known.title: known for known in summary.changes}  # of an upgrade
    for added in (list_renames(results), list_snapshots(snapshots, cluster)):
        known = changes.get(added.title, added)
        changes[added.title] = replace(known, lines=tuple(dict.fromkeys((*known.lines, *added.lines))))
    return replace(
        summary,
        afterward=tuple(dict.fromkeys((*summary.afterward, *iter_warning_steps(results)))),
        changes=tuple(entry for entry in changes.values() if entry.lines),
    )


def summarize_ended_rebuild(job: Job, cluster: str, now: datetime) -> Summary:
    """Summarize how a rebuild has ended, without its results."""
    ended_at = job.ended_at or job.created_at
    state, outcome = _OUTCOMES[job.status]
    times = text("It started {}, and ended {}.", *(format_time_phrase(at, now) for at in (job.created_at, ended_at)))
    skipped = sum(result.new is None and bool(result.warning) for result in job.results)
    facts = (
        Fact("Indices", f"{len(job.results) - skipped} rebuilt"),
        Fact("Duration", format_timespan((ended_at - job.created_at).total_seconds())),
    )
    steps = () if job.error is None else (_describe_error("Cause", job.error),)
    return Summary(state, text("The rebuild of {} {}", cluster, outcome), times, facts=facts, steps=steps)


def _summarize_running_rebuild(
    job: Job, cluster_state: ClusterState, target: Image | None, *, may_act: bool
) -> Summary:
    name, actions = cluster_state.cluster.name, _list_actions(job, cluster_state)
    done = {result.index for result in job.results}
    count = Fact("Indices", f"{sum(rebuild.index in done for rebuild in job.rebuilds)} of {len(job.rebuilds)} rebuilt")
    clients = Fact("Clients affected", "Possibly", "An index rejects writes while it is being copied")
    if wait := cluster_state.rebuild_pause:
        detail = "All indices accept writes."
        paused = summarize_paused_job(cluster_state, wait, "in its rebuild", detail, count, may_act=may_act)
        return replace(paused, actions=actions)
    if not cluster_state.unattended:
        started = text("It started {}.", format_time_phrase(job.created_at, cluster_state.now))
        facts = (build_action_required_fact(cluster_state, may_act=may_act), clients, count)
        detail = join_text((_describe_progress(job), started, "No task can run until it has ended."))
        headline = text("{} will pause after this index" if job.paused else "{} is rebuilding old indices", name)
        return Summary(cluster_state.state, headline, detail, actions, facts)
    steps = [Step("Or stop it, which allows writes again", command=command("shardlift task abort {}", name))]
    if target is not None and not job.aborting:
        resume = command("shardlift reindex {} --for {}", name, target.reference)
        resume += " --system-indices" * any(rebuild.in_place for rebuild in job.rebuilds)
        steps.insert(0, Step("Start a server, or continue the rebuild here", command=resume))
    else:
        steps = [replace(steps[0], title="Start a server, or end the rebuild here, which allows writes again")]
    return Summary(
        cluster_state.state,
        text("No process is running the rebuild of {}", name),
        as_message(
            f"It was {describe_rebuild_progress(job)}. An index may reject writes until you continue or stop it."
        ),
        facts=(Fact("Action required", "Yes", "Nothing continues automatically"), clients, count),
        steps=tuple(steps),
    )


def _describe_progress(job: Job) -> str:
    return as_message(to_sentence(describe_rebuild_progress(job)))


def _list_actions(job: Job, cluster_state: ClusterState) -> tuple[SummaryAction, ...]:
    cluster = cluster_state.cluster
    stop = command("shardlift task abort {}", cluster.name)
    if job.aborting:
        return ()
    actions = [SummaryAction(ActionKind.STOP_REBUILD, "Stop the rebuild", stop, cluster_id=cluster.id)]
    if job.paused or job.can_be_held:
        kind = ActionKind.RESUME if job.paused else ActionKind.PAUSE
        actions.insert(0, make_cluster_control(cluster_state, kind, main=job.paused))
    return tuple(actions)


def _iter_failure_steps(job: Job, cluster_state: ClusterState) -> Iterator[Step]:
    when = format_time_phrase(job.ended_at or job.created_at, cluster_state.now)
    if job.status is JobStatus.ABORTED:
        yield Step(text("The last rebuild was stopped {}", when), "Repeat it to rebuild the remaining indices.")
    elif job.error is not None:
        yield _describe_error(text("The last rebuild failed {}", when), job.error)


def _describe_error(title: str, stored: Mapping[str, object]) -> Step:
    error = deserialize_error(stored)
    advice = join_text((as_message(to_sentence(error.message)), as_advice(error.remedy) if error.remedy else ""))
    return Step(title, advice, commands=get_commands(error.remedy or ""))


def iter_warning_steps(results: Sequence[RebuildResult]) -> Iterator[Step]:
    for result in results:
        if result.warning:
            yield Step(text("The rebuild of {} has a warning", result.index), as_message(to_sentence(result.warning)))


def list_renames(results: Sequence[RebuildResult]) -> Changes:
    """Return one line for each renamed index. An index that was rebuilt twice has its first and its last name."""
    originals: dict[str, str] = {}
    for result in results:
        if result.new is not None and result.new != result.index:
            originals[result.new] = originals.pop(result.index, result.index)
    lines = sorted(f"{old} is now {new}" for new, old in originals.items())
    return Changes("Renamed indices", tuple(lines), UPDATE_DELETION_JOBS)


def list_snapshots(snapshots: Sequence[SnapshotRequest], cluster: str) -> Changes:
    """Return one line for each snapshot that an upgrade or a rebuild has taken."""
    lines = tuple(describe_snapshot_location(snapshot.name, snapshot.repository) for snapshot in snapshots)
    return Changes("Snapshots", lines, describe_snapshot_retention(cluster))
