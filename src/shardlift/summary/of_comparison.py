"""Summaries of query comparisons, including the latest result that an upgrade check shows."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime

from shardlift.comparing.gate import gate_failures
from shardlift.model import Cluster, Image
from shardlift.model.comparison import (
    APPLICATION,
    SOURCES,
    Comparison,
    Difference,
    Omitted,
    Origin,
    Outcome,
    Source,
    Tally,
)
from shardlift.model.job import Job
from shardlift.service.operations import Operation
from shardlift.summary.data import Fact, State, Summary
from shardlift.summary.wording import at_time, count, joined, message, named, roughly, sentence, text
from shardlift.text.printed import command
from shardlift.text.readable import release_name, some

_SOURCES = {  # (label, phrase that follows a count)
    Source.FILE: ("Your queries", "from your file"),
    Source.CAPTURED: ("Captured queries", "captured"),
    Source.OBJECTS: ("Stored objects", "for stored objects"),
    Source.DOCUMENTS: ("Indexing", "for stored documents"),
    Source.GENERATED: ("Generated queries", "generated"),
}
_QUERIES_AND_OBJECTS = APPLICATION - {Source.DOCUMENTS}
_SHOWN = 10


def standing_of(job: Job, operation: Operation) -> Summary:
    """Summarize a comparison job: its verdict, its progress, or why it ended without a result."""
    order, name, error = job.comparison, operation.subject, operation.error
    assert order is not None, "each job of this kind has one"
    if order.outcome is not None:
        return comparison_summary(name, order, order.outcome)
    if error is not None:
        said = text("The comparison of {} ended without a result", name)
        return Summary(
            State.UNKNOWN, said, message(f"{sentence(error.message)} {sentence(error.remedy or 'try again')}")
        )
    counts = (operation.done_queries, "queries"), (operation.done_documents, "documents")
    done = next((f": {number:,} {unit}" for number, unit in counts if number), "")
    stage = "deleting the sandbox" if job.aborting else f"{operation.stage}{done}"
    unread = (_left_out("Skipped queries", order.unread, "line "),) if order.unread else ()
    said = text("Comparing the query results of {} with {}", name, release_name(order.target))
    return Summary(
        State.RUNNING, said, f"{sentence(stage)} The comparison continues if you leave this page.", facts=unread
    )


def comparison_summary(name: str, comparison: Comparison, outcome: Outcome) -> Summary:
    """Summarize a finished comparison. `name` is the cluster name."""
    is_fine, verdict = _verdict(outcome)
    said = text("{} on {}: {}", name, release_name(comparison.target), verdict)
    details = []
    if comparison.fail_on:
        failures = "; ".join(gate_failures(comparison.fail_on, outcome))
        details.append(f"The gate ({', '.join(comparison.fail_on)}) {f'failed: {failures}' if failures else 'passed'}.")
    if outcome.compared.keys() == {Origin.MADE} and not comparison.file_digest:
        details.append("Shardlift has seen none of your application's searches. Provide a slow log or a query file.")
    state = State.OK if is_fine else State.NEEDS_OPERATOR
    return Summary(state, said, " ".join(details), facts=tuple(_facts(comparison, outcome)))


def _verdict(outcome: Outcome) -> tuple[bool, str]:
    """Return whether the comparison showed the application to be unaffected, and a description of the result."""
    if not outcome.compared:
        cause = "the target did not start" if outcome.failed_to_start else "no request ran on both versions"
        return False, f"not compared, because {cause} in the sandbox"
    total = outcome.total(_QUERIES_AND_OBJECTS)
    requests = count(total.compared, "application request")
    missed = outcome.total(APPLICATION).not_compared
    gap = f"; {missed:,} could not be compared" * bool(missed)
    if total.different:
        verb = "fails or returns" if total.different == 1 else "fail or return"
        return False, f"{total.different:,} of {requests} {verb} different results{gap}"
    if outcome.failed_to_start:
        return False, "some indices were not compared, because the target did not open them in the sandbox"
    if findings := sum(one.affects_application and one.alters_results for one in outcome.differences):
        return False, f"{count(findings, 'finding affects', 'findings affect')} your application{gap}"
    if not total.compared:
        return not missed, f"no application request ran{gap}" if outcome.tallies else "no application request differs"
    scores = f", but {total.rescored:,} with different scores or ranking" * bool(total.rescored)
    return not missed, f"{requests} returned the same results{scores}{gap}"


def _describe_tally(tally: Tally) -> str:
    more = {"with different scores": tally.rescored, "with warnings": tally.warned, "not compared": tally.not_compared}
    counts = {"compared": tally.compared, "different": tally.different} | {key: x for key, x in more.items() if x}
    return ", ".join(f"{number:,} {words}" for words, number in counts.items())


def _facts(comparison: Comparison, outcome: Outcome) -> Iterator[Fact]:
    host = f"In a sandbox on the host of {comparison.node}"
    yield Fact("Versions", f"{release_name(comparison.source)} and {comparison.target.partition(':')[2]}", host)
    yield from (Fact(_SOURCES[source][0], _describe_tally(tally)) for source, tally in outcome.tallies.items())
    if not outcome.tallies:  # records written by release 1f3a1b29 have no tallies
        yield Fact("Queries", _count_by_source({SOURCES[key]: one for key, one in outcome.compared.items()}) or "None")
    for snapshot in dict.fromkeys(one.snapshot for one in outcome.copied):
        copied = [one for one in outcome.copied if one.snapshot == snapshot]
        what = f"{some([one.index for one in copied])}: {sum(one.documents for one in copied):,} documents"
        if snapshot:
            yield Fact(f"From {snapshot}", what, "This also verifies that the snapshot can be restored")
        else:
            yield Fact("Sample", what, "A sample contains no segments from older versions")
    if outcome.notes:
        yield Fact("Note", message(". ".join(outcome.notes[:_SHOWN])), warns=True)
    if outcome.indices_left_out:
        yield _left_out("Skipped indices", outcome.indices_left_out)
    if outcome.queries_left_out:
        yield _left_out("Skipped queries", outcome.queries_left_out, "line ")
    if outcome.objects_left_out:
        yield _left_out("Objects not run", outcome.objects_left_out)
    yield Fact("Not tested", "Capacity, client libraries, and queries that Shardlift has not seen")


def _left_out(label: str, omitted: Sequence[Omitted], prefix: str = "") -> Fact:
    reasons = (f"{prefix * bool(one.names)}{_list(one.names, one.count)} ({one.reason})" for one in omitted)
    return Fact(label, f"{sum(one.count for one in omitted):,} in total", message("; ".join(reasons)))


def _list(names: Sequence[object], total: int = 0) -> str:
    shown = ", ".join(map(str, names[:_SHOWN]))
    more = max(total, len(names)) - len(names[:_SHOWN])
    return f"{shown}{f' and {more:,} more' * bool(more)}" if shown else f"{more:,}" * bool(more)


def _count_by_source(counts: Mapping[Source, int]) -> str:
    return ", ".join(f"{counts[source]:,} {words}" for source, (_, words) in _SOURCES.items() if counts.get(source))


def places(difference: Difference) -> dict[str, str]:
    """Return the lines, objects, fields and queries in which a difference was found, by label."""
    found = {
        "Lines": _list(difference.lines),
        "Objects": _list(difference.objects),
        "Where": " in ".join(filter(None, (some(difference.fields), some(difference.indices)))),
        "Queries": _count_by_source(difference.by_source),
    }
    return {label: words for label, words in found.items() if words}


def running_comparison(jobs: Sequence[Job], now: datetime) -> Iterator[Fact]:
    """Yield a fact for each running comparison, to explain the extra engine process on its host."""
    for job in jobs:
        if job.comparison is not None and job.ended_at is None:
            target = release_name(job.comparison.target)
            where = text("with {}, in a sandbox on the host of {}", target, named(job.comparison.node))
            yield Fact("comparison", where, text("started {}", at_time(job.created_at, now)))


def last_comparison(cluster: Cluster, goal: Image, jobs: Sequence[Job], now: datetime) -> Fact:
    """Describe the latest comparison with the target release, or suggest one. `jobs` is sorted newest first."""
    again = command("shardlift compare {} --to {}", cluster.name, goal.version)
    for job in jobs:
        if job.comparison and job.comparison.target == goal.reference and (outcome := job.comparison.outcome):
            age = text("Compared {} ago", roughly((now - (job.ended_at or now)).total_seconds()))
            is_fine, verdict = _verdict(outcome)
            changes = sum(not one.affects_application for one in outcome.differences)
            verdict += f"; generated queries show {count(changes, 'engine change')}" * bool(changes)
            answer = sentence(verdict).removesuffix(".")
            if is_fine and (outcome.ok or outcome.compared.keys() != {Origin.MADE}):
                return Fact("Query results", answer, age)
            return Fact(
                "Query results", answer, joined((text("{}.", age), message(f"Run again: `{again}`"))), warns=True
            )
    return Fact("Query results", "Not compared", message(f"Run `{again}` to test your data and queries with it"))
