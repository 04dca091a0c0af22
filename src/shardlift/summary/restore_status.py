"""A cluster's restores in its summary and its status line: running, unfinished, or completed after a crash."""

from collections.abc import Iterator
from dataclasses import asdict, replace

from shardlift.engine.calls import NAMES_PER_CHANGE, split_names
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import command, quote_name
from shardlift.messages.remedy import get_commands
from shardlift.model.restore import NO_INDICES, IndexRestore
from shardlift.model.restore_record import RestoreRecord
from shardlift.planning.restore.interruption import format_open_request
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import Fact, Step, Summary, SummaryState
from shardlift.summary.facts import build_action_required_fact, build_version_fact, describe_client_impact
from shardlift.summary.restore_state import RestoreState, UnfinishedRestore
from shardlift.summary.restore_summary import RestoreSummary, iter_restore_problems, summarize_restore
from shardlift.summary.wording import as_message, format_time_phrase, join_text, text, to_sentence

_NOTES_MAX = 10
_SIDE_EFFECT = "The command restores no index, but recreates all missing templates, pipelines, policies and aliases."


def add_restores(summary: Summary, state: ClusterState, *, may_act: bool) -> Summary:
    """Add the restores as steps. They become the headline unless other work or a problem of the cluster has it."""
    restores = state.restores
    has_headline = state.is_idle and state.problem is None and not state.is_rebuilding and state.held_canary is None
    steps = [step for entry in restores.unfinished for step in _iter_completion_steps(entry, state)]
    steps += (step for record in restores.completed for step in _iter_result_steps(record, state))
    progress = _summarize_progress(state)
    if has_headline and restores.needs_operator:
        summary = _summarize_need(state, may_act=may_act, others=summary)
    elif has_headline and state.state is SummaryState.RUNNING:
        summary = _summarize_running(state, progress, may_act=may_act, others=summary)
        progress = progress[1:]
    steps += (_build_progress_step(entry, state) for entry in progress)
    return replace(summary, steps=(*summary.steps, *steps))


def format_restore_line(state: ClusterState) -> tuple[str, str] | None:
    """Return the status line of an idle cluster with a restore, like `format_status_line`."""
    if state.restores.needs_operator:
        return "Needs an operator:", _describe_need(state.restores)
    if not state.restores.is_running or state.state is not SummaryState.RUNNING:
        return None
    if running := next((index for index in state.restores.progress if index.is_running), None):
        amount = _summarize_progress(state)[0].progress_text
        return "", text("Restoring the snapshot {}: {}", quote_name(running.snapshot), amount)
    return "", text("Restoring the snapshot {}", quote_name(state.restores.starting[0].snapshot))


def _summarize_progress(state: ClusterState) -> list[RestoreSummary]:
    """Return a summary for each snapshot in the engine's progress, the running ones first."""
    groups: dict[str, list[IndexRestore]] = {}
    for index in sorted(state.restores.progress, key=lambda index: not index.is_running):
        groups.setdefault(index.snapshot, []).append(index)
    return [summarize_restore(name, state.cluster.name, indices) for name, indices in groups.items()]


def _summarize_running(
    state: ClusterState, progress: list[RestoreSummary], *, may_act: bool, others: Summary
) -> Summary:
    if progress:
        headline, amount = progress[0].sentence.removesuffix("."), progress[0].progress_text
        detail = f"So far: {amount}. The cluster continues by itself."
    else:
        snapshot = quote_name(state.restores.starting[0].snapshot)
        headline, amount = f"{state.cluster.name} is restoring the snapshot {snapshot}", "Starting"
        detail = "Shardlift is sending its requests."
    facts = (
        build_action_required_fact(state, may_act=may_act),
        describe_client_impact(state),
        Fact("Progress", amount),
        build_version_fact(replace(state, task=None)),
    )
    return Summary(SummaryState.RUNNING, text("{}", headline), text("{}", detail), facts=facts, steps=others.steps)


def _build_progress_step(progress: RestoreSummary, state: ClusterState) -> Step:
    title = text("{}", progress.sentence.removesuffix("."))
    if progress.state == "running":
        return Step(title, f"So far: {progress.progress_text}.")
    return Step(title, "Show the cause:", command("shardlift snapshot list {}", state.cluster.name))


def _summarize_need(state: ClusterState, *, may_act: bool, others: Summary) -> Summary:
    headline = text("{} needs an operator: {}", state.cluster.name, _describe_need(state.restores))
    detail = "It was interrupted, and Shardlift could not provide everything that its indices need."
    if unfinished := state.restores.unfinished:
        is_sent = any(entry.record.sent or entry.record.accepted for entry in unfinished)
        risk = "Until it is complete, a lifecycle policy may delete a restored index, and aliases may be missing."
        detail = risk if is_sent else "It was interrupted before it restored any index."
    required = build_action_required_fact(state, may_act=may_act, answer="Yes", reason="The restore is incomplete")
    facts = (required, describe_client_impact(state), build_version_fact(replace(state, task=None)))
    return Summary(SummaryState.NEEDS_OPERATOR, headline, detail, facts=facts, steps=others.steps)


def _describe_need(restores: RestoreState) -> str:
    if not restores.unfinished:
        record = next(record for record in restores.completed if record.report.missing)
        return text("the restore of the snapshot {} is incomplete", quote_name(record.snapshot))
    entry = max(restores.unfinished, key=lambda entry: len(entry.closed))
    closed = f", and {_describe_closed(entry)}" if entry.closed else ""
    return text("the restore of the snapshot {} is unfinished{}", quote_name(entry.record.snapshot), closed)


def _describe_closed(entry: UnfinishedRestore) -> str:
    verb = "may be" if not entry.is_confirmed else "is" if len(entry.closed) == 1 else "are"
    return f"{format_names([*map(quote_name, entry.closed)])} {verb} closed"


def _iter_completion_steps(entry: UnfinishedRestore, state: ClusterState) -> Iterator[Step]:
    record = entry.record
    title = "Fix the cause, and complete" if record.error else "Start a server, or complete"
    title = "If it has restored its indices, complete" if record.is_unconfirmed else title
    parts = (
        as_message(to_sentence(f"the last attempt failed: {record.error}")) if record.error else "",
        f"Until it is complete, {_describe_closed(entry)}." if entry.closed else "",
    )
    if state.cluster.busy_with is not None:  # the command would be refused
        waits = "It can be completed once the task has ended."
        yield Step(text("The restore of {} is unfinished", quote_name(record.snapshot)), join_text((*parts, waits)))
    else:
        title = text("{} the restore of {}", title, quote_name(record.snapshot))
        yield Step(title, join_text((*parts, _SIDE_EFFECT)), _format_completion_command(record, state))
    for batch in split_names(entry.closed, NAMES_PER_CHANGE):
        yield Step("If that is not possible yet, open the indices yourself", command=format_open_request(batch))


def _iter_result_steps(record: RestoreRecord, state: ClusterState) -> Iterator[Step]:
    notes = [*iter_restore_problems(asdict(record.report))]
    if not notes or record.completed_at is None:
        return
    when = format_time_phrase(record.completed_at, state.now)
    lines = (
        join_text((as_message(to_sentence(problem)), as_message(to_sentence(remedy)) if remedy else ""))
        for problem, remedy in notes[:_NOTES_MAX]
    )
    commands = tuple(line for note in notes[:_NOTES_MAX] for words in note for line in get_commands(words))
    title = text("Shardlift completed the interrupted restore of {} {}", quote_name(record.snapshot), when)
    yield Step(title, join_text(lines), commands=commands)
    if (record.report.missing or notes[_NOTES_MAX:]) and state.cluster.busy_with is None:
        label = "Then check the restore again" if record.report.missing else "Show all results of that restore"
        yield Step(label, _SIDE_EFFECT, _format_completion_command(record, state))


def _format_completion_command(record: RestoreRecord, state: ClusterState) -> str:
    return command("shardlift snapshot restore {} {} --indices {}", state.cluster.name, record.snapshot, NO_INDICES)
