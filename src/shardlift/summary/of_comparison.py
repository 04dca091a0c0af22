"""The verdict of a comparison, and what a check says about the last one."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime

from shardlift.model import Cluster, Image
from shardlift.model.comparison import Change, Comparison, Difference, Omitted, Origin, Outcome
from shardlift.model.job import Job
from shardlift.service.operations import Operation
from shardlift.summary.data import Fact, State, Summary
from shardlift.summary.wording import at_time, count, joined, message, named, roughly, sentence, text
from shardlift.text.printed import command
from shardlift.text.readable import release_name, some

_ORIGINS = {
    Origin.FILE: "of your file",
    Origin.CAUGHT: "caught from the cluster",
    Origin.MADE: "made from the mappings",
}
_SHOWN = 5


def standing_of(job: Job, operation: Operation) -> Summary:
    """Return the verdict, or what happens, or why there is none."""
    order, name, error = job.comparison, operation.subject, operation.error
    assert order is not None, "each job of this kind has one"
    if order.outcome is not None:
        return comparison_summary(name, order, order.outcome)
    if error is not None:
        said = text("The comparison of {} has ended without a verdict", name)
        return Summary(
            State.UNKNOWN, said, message(f"{sentence(error.message)} {sentence(error.remedy or 'try again')}")
        )
    counts = (operation.done_queries, "queries"), (operation.done_documents, "documents")
    done = next((f": {number:,} {unit}" for number, unit in counts if number), "")
    stage = "deleting the sandbox" if job.aborting else f"{operation.stage}{done}"
    unread = (_left_out("Queries left out", order.unread, "line "),) if order.unread else ()
    said = text("Shardlift compares the answers of {} with {}", name, release_name(order.target))
    return Summary(State.RUNNING, said, f"{sentence(stage)} It goes on if you leave this page.", facts=unread)


def comparison_summary(name: str, comparison: Comparison, outcome: Outcome) -> Summary:
    """Return the verdict. `name`: of the cluster."""
    old, new = release_name(comparison.source), release_name(comparison.target)
    breaks = [one for one in outcome.differences if one.change.breaks]
    others = len(outcome.differences) - len(breaks)
    if breaks:
        said = text("With {}, some requests to {} fail or find other documents: {}", new, name, _causes(outcome))
        made = sum(one.queries.keys() == {Origin.MADE} and one.change is not Change.WRITE for one in breaks)
        which = "all of them" if made == len(breaks) > 1 else "it" if len(breaks) == 1 else f"{made} of them"
        detail = f"Only queries made from the mappings show {which}: look whether your application sends such ones."
        state, detail = State.NEEDS_OPERATOR, detail * bool(made)
    elif others:
        said = text("With {}, {} finds the same documents, but has {}", new, name, count(others, "smaller difference"))
        state, detail = State.OK, ""
    else:
        state, said, detail = State.OK, text("{} gives the same answers for {} as {}", new, name, old), ""
    return Summary(state, said, detail, facts=tuple(_facts(comparison, outcome)))


def _causes(outcome: Outcome) -> str:
    return count(sum(one.change.breaks for one in outcome.differences), "cause")


def _facts(comparison: Comparison, outcome: Outcome) -> Iterator[Fact]:
    host = f"In a sandbox on the host of {comparison.node}"
    yield Fact("Compared", f"{release_name(comparison.source)} with {comparison.target.partition(':')[2]}", host)
    yield Fact("Queries", origins(outcome.compared) or "None")
    for snapshot in dict.fromkeys(one.snapshot for one in outcome.copied):
        copied = [one for one in outcome.copied if one.snapshot == snapshot]
        what = f"{some([one.index for one in copied])}: {sum(one.documents for one in copied):,} documents"
        if snapshot:
            yield Fact(f"From {snapshot}", what, "So this snapshot restores them")
        else:
            yield Fact("As a sample", what, "A sample has no files of older versions")
    if outcome.notes:
        yield Fact("Note", ". ".join(outcome.notes[:_SHOWN]), warns=True)
    if outcome.indices_left_out:
        yield _left_out("Indices left out", outcome.indices_left_out)
    if outcome.queries_left_out:
        yield _left_out("Queries left out", outcome.queries_left_out, "line ")
    caught = "Caught queries are in the engine's words, which hide old spellings" * (Origin.CAUGHT in outcome.compared)
    yield Fact("Not proven", "Capacity, client libraries, and queries that Shardlift has not seen", caught)


def _left_out(label: str, omitted: Sequence[Omitted], prefix: str = "") -> Fact:
    def names(one: Omitted) -> str:
        shown = [f"{prefix}{name}" for name in one.names[:_SHOWN]]
        more = one.count - len(shown)
        return f"{', '.join(shown)}{f' and {more:,} more' * bool(more)}" if shown else f"{more:,}"

    reasons = "; ".join(f"{names(one)} ({one.reason})" for one in omitted)
    return Fact(label, f"{sum(one.count for one in omitted):,} in all", message(f"That is {reasons}"))


def origins(queries: Mapping[Origin, int]) -> str:
    """Return `3 of your file, 40 made from the mappings`."""
    return ", ".join(f"{queries[origin]:,} {words}" for origin, words in _ORIGINS.items() if queries.get(origin))


def places(difference: Difference) -> dict[str, str]:
    """Return where a difference was seen, by label."""
    lines = f" (line {some([str(one) for one in difference.lines])})" if difference.lines else ""
    fields = f"{some(difference.fields)} in " if difference.fields else ""
    found = {"Where": f"{fields}{some(difference.indices)}", "Queries": f"{origins(difference.queries)}{lines}"}
    return {label: words for label, words in found.items() if words}


def running_comparison(jobs: Sequence[Job], now: datetime) -> Iterator[Fact]:
    """Yield why a second engine runs on a host."""
    for job in jobs:
        if job.comparison is not None and job.ended_at is None:
            where = text(
                "with {}, in a sandbox on the host of {}",
                release_name(job.comparison.target),
                named(job.comparison.node),
            )
            yield Fact("comparison", where, text("started {}", at_time(job.created_at, now)))


def last_comparison(cluster: Cluster, goal: Image, jobs: Sequence[Job], now: datetime) -> Fact:
    """Return how the last comparison with this release has ended, or offer one. `jobs`: the newest first."""
    again = command("shardlift compare {} --to {}", cluster.name, goal.version)
    for job in jobs:
        if job.comparison and job.comparison.target == goal.reference and (outcome := job.comparison.outcome):
            age = text("Compared {} ago", roughly((now - (job.ended_at or now)).total_seconds()))
            if outcome.breaks:
                answer = text("Some requests fail or find other documents: {}", _causes(outcome))
                return Fact("Answers", answer, joined((text("{}.", age), message(f"Again: `{again}`"))), warns=True)
            smaller = text("The same documents, and {}", count(len(outcome.differences), "smaller difference"))
            return Fact("Answers", smaller if outcome.differences else "The same", age)
    return Fact("Answers", "Not compared", message(f"`{again}` tries your data and queries with it"))
