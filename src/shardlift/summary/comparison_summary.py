"""Summaries of query comparisons, including the latest result that an upgrade check shows."""

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime

from shardlift.comparison.gate import list_gate_failures
from shardlift.comparison.verdict import (
    build_compare_command,
    build_completion_command,
    evaluate_outcome,
    explain_file_placeholder,
    find_current_result,
    format_document_share,
    has_failed,
)
from shardlift.messages.formatting import format_names, format_release
from shardlift.messages.quoting import command
from shardlift.model import Cluster, Image
from shardlift.model.comparison import (
    SOURCES,
    Comparison,
    CopiedIndex,
    Difference,
    Omission,
    Origin,
    Outcome,
    Source,
    Tally,
    sum_total_documents,
)
from shardlift.model.job import Job
from shardlift.operations import Operation
from shardlift.summary.data import Fact, Step, Summary, SummaryState
from shardlift.summary.wording import (
    as_advice,
    as_message,
    as_node_name,
    format_count,
    format_rounded_duration,
    format_time_phrase,
    join_text,
    text,
    to_sentence,
)

_SOURCES = {  # (label, phrase that follows a count)
    Source.FILE: ("Your queries", "from your file"),
    Source.CAPTURED: ("Captured queries", "captured"),
    Source.OBJECTS: ("Stored objects", "for stored objects"),
    Source.DOCUMENTS: ("Indexing", "for stored documents"),
    Source.GENERATED: ("Generated queries", "generated"),
}
_SHOWN = 10


def summarize_comparison_job(job: Job, operation: Operation) -> Summary:
    """Summarize a comparison job: its verdict, its progress, or why it ended without a result."""
    order = job.comparison
    name = operation.subject
    error = operation.error
    assert order is not None, "a comparison job has a comparison"
    if order.outcome is not None:
        return summarize_comparison_result(name, order, order.outcome)
    if error is not None:
        headline = text("The comparison of {} ended without a result", name)
        return Summary(
            SummaryState.UNKNOWN,
            headline,
            join_text((as_message(to_sentence(error.message)), as_advice(error.remedy or "try again"))),
        )
    counts = (operation.done_queries, "queries"), (operation.done_documents, "documents")
    done = next((f": {number:,} {unit}" for number, unit in counts if number), "")
    stage = "deleting the sandbox" if job.aborting else f"{operation.stage}{done}"
    unread = (_build_skipped_fact("Skipped queries", order.unread, "line "),) if order.unread else ()
    headline = text("Comparing the query results of {} with {}", name, format_release(order.target))
    return Summary(
        SummaryState.RUNNING,
        headline,
        f"{to_sentence(stage)} The comparison continues if you leave this page.",
        facts=unread,
    )


def summarize_comparison_result(name: str, comparison: Comparison, outcome: Outcome) -> Summary:
    """Summarize a finished comparison. `name` is the cluster name."""
    is_ok, verdict = evaluate_outcome(outcome)
    headline = text("{} on {}: {}", name, format_release(comparison.target), verdict)
    details = []
    if comparison.fail_on:
        failures = "; ".join(list_gate_failures(comparison.fail_on, outcome))
        details.append(f"The gate ({', '.join(comparison.fail_on)}) {f'failed: {failures}' if failures else 'passed'}.")
    if outcome.compared.keys() == {Origin.MADE} and not comparison.file_digest:
        details.append("Shardlift has seen none of your application's searches. Provide a slow log or a query file.")
    state = SummaryState.OK if is_ok else SummaryState.NEEDS_OPERATOR
    facts = tuple(_iter_comparison_facts(comparison, outcome))
    steps = tuple(_iter_coverage_steps(name, comparison, outcome))
    return Summary(state, headline, " ".join(details), facts=facts, steps=steps)


def _iter_coverage_steps(name: str, comparison: Comparison, outcome: Outcome) -> Iterator[Step]:
    """Yield the command that makes the comparison complete, or the reason why none can."""
    coverage = outcome.coverage
    if coverage is None or coverage.complete or not outcome.compared:
        return
    sentences = [*map(to_sentence, coverage.obstacles)] or ["A query can still fail on the other documents."]
    if completion := build_completion_command(name, comparison):
        amount = "more" if coverage.obstacles else "all"
        sentences.append(f"To compare {amount} of the data{explain_file_placeholder(comparison)}, run:")
    if coverage.total_documents is None:
        title = "The compared data may be incomplete"
    elif coverage.obstacles:
        title = "Only part of the data was compared, and no single command can compare all of it"
    else:
        title = "Only part of the data was compared"
    yield Step(title, as_message(" ".join(sentences)), completion)


def _describe_comparison_counts(tally: Tally) -> str:
    extra_counts = {
        "with different scores": tally.rescored,
        "with warnings": tally.warned,
        "not compared": tally.not_compared,
    }
    counts = {"compared": tally.compared, "different": tally.different} | {
        key: x for key, x in extra_counts.items() if x
    }
    return ", ".join(f"{number:,} {phrase}" for phrase, number in counts.items())


def _iter_comparison_facts(comparison: Comparison, outcome: Outcome) -> Iterator[Fact]:
    host = f"In a sandbox on the host of {comparison.node}"
    yield Fact("Versions", f"{format_release(comparison.source)} and {comparison.target.partition(':')[2]}", host)
    yield from (
        Fact(_SOURCES[source][0], _describe_comparison_counts(tally)) for source, tally in outcome.tallies.items()
    )
    if not outcome.tallies:  # records written by release 1f3a1b29 have no tallies
        yield Fact(
            "Queries", _format_source_counts({SOURCES[key]: count for key, count in outcome.compared.items()}) or "None"
        )
    if restored := [index for index in outcome.copied if index.snapshot]:
        snapshots = format_names(sorted({index.snapshot for index in restored}))
        description = f"{_describe_copies(restored)}, from {snapshots}"
        yield Fact("Snapshot", description, "This also verified that the snapshot could be restored")
    if sampled := [index for index in outcome.copied if not index.snapshot]:
        yield Fact("Sample", _describe_copies(sampled), "A sample contains no segments from older versions")
    if any(index.documents < (index.total_documents or 0) for index in restored):
        yield Fact("Snapshot age", "The cluster has received documents since the snapshot")
    if outcome.notes:
        yield Fact("Note", as_message(". ".join(outcome.notes[:_SHOWN])), warns=True)
    if outcome.indices_left_out:
        yield _build_skipped_fact("Skipped indices", outcome.indices_left_out)
    if outcome.queries_left_out:
        yield _build_skipped_fact("Skipped queries", outcome.queries_left_out, "line ")
    if outcome.objects_left_out:
        yield _build_skipped_fact("Objects not run", outcome.objects_left_out)
    if not outcome.changed_defaults:  # otherwise, the views list them
        yield Fact("Changed defaults", "Not compared" if outcome.changed_defaults is None else "None")
    yield Fact("Not tested", "Capacity, client libraries, and queries that Shardlift has not seen")


def _describe_copies(copied: Sequence[CopiedIndex]) -> str:
    share = format_document_share(sum(index.documents for index in copied), sum_total_documents(copied))
    return f"{format_names([index.index for index in copied])}: {share}"


def _build_skipped_fact(label: str, omitted: Sequence[Omission], prefix: str = "") -> Fact:
    reasons = (
        f"{prefix * bool(omission.names)}{_format_truncated_list(omission.names, omission.count)} ({omission.reason})"
        for omission in omitted
    )
    return Fact(label, f"{sum(omission.count for omission in omitted):,} in total", as_message("; ".join(reasons)))


def _format_truncated_list(names: Sequence[object], total: int = 0) -> str:
    shown = ", ".join(map(str, names[:_SHOWN]))
    hidden_count = max(total, len(names)) - len(names[:_SHOWN])
    return (
        f"{shown}{f' and {hidden_count:,} more' * bool(hidden_count)}"
        if shown
        else f"{hidden_count:,}" * bool(hidden_count)
    )


def _format_source_counts(counts: Mapping[Source, int]) -> str:
    return ", ".join(f"{counts[source]:,} {phrase}" for source, (_, phrase) in _SOURCES.items() if counts.get(source))


def describe_difference_locations(difference: Difference) -> dict[str, str]:
    """Describe where a difference was found, as a mapping of display label to text.

    The entries list the affected lines, objects, fields and queries.
    """
    locations = {
        "Lines": _format_truncated_list(difference.lines),
        "Objects": _format_truncated_list(difference.objects),
        "Where": " in ".join(filter(None, (format_names(difference.fields), format_names(difference.indices)))),
        "Queries": _format_source_counts(difference.counts_by_source),
    }
    return {label: phrase for label, phrase in locations.items() if phrase}


def describe_running_comparisons(jobs: Sequence[Job], now: datetime) -> Iterator[Fact]:
    """Yield a fact for each running comparison, to explain the extra engine process on its host."""
    for job in jobs:
        if job.comparison is not None and job.ended_at is None:
            target = format_release(job.comparison.target)
            where = text("with {}, in a sandbox on the host of {}", target, as_node_name(job.comparison.node))
            yield Fact("comparison", where, text("started {}", format_time_phrase(job.created_at, now)))


def describe_last_comparison(cluster: Cluster, target: Image, jobs: Sequence[Job], now: datetime) -> Fact:
    """Describe the comparison with the target release, or suggest one. `jobs` is sorted newest first."""
    job = find_current_result(jobs, target.reference)
    if not (job and (comparison := job.comparison) and (outcome := comparison.outcome)):
        first = command("shardlift compare {} --to {}", cluster.name, target.version)
        return Fact("Query results", "Not compared", as_message(f"Run `{first}` to test your data and queries with it"))
    age = text("Compared {} ago", format_rounded_duration((now - (job.ended_at or now)).total_seconds()))
    is_ok, verdict = evaluate_outcome(outcome)
    changes = sum(not difference.affects_application for difference in outcome.differences)
    verdict += f"; generated queries show {format_count(changes, 'engine change')}" * bool(changes)
    result = to_sentence(verdict).removesuffix(".")
    if has_failed(comparison):  # a warning has the command
        return Fact("Query results", result, age, warns=True)
    lead, build = ("To compare more data", build_completion_command) if is_ok else ("Run again", build_compare_command)
    if line := build(cluster.name, comparison):
        age = join_text((text("{}.", age), as_message(f"{lead}{explain_file_placeholder(comparison)}: `{line}`")))
    return Fact("Query results", result, age, warns=not is_ok)
