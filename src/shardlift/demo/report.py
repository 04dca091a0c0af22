"""The demo's final report, with its measurements and any problems."""

from dataclasses import dataclass

from shardlift.demo.environment import LoadTestResult
from shardlift.messages.formatting import format_duration
from shardlift.model import Image, StepStatus, Strategy, SubStep, Task


@dataclass(frozen=True, slots=True)
class DemoReport:
    """The results of one upgrade under load."""

    source: str
    target: Image
    strategy: Strategy
    task: Task
    status: str
    results: LoadTestResult[str]

    @property
    def problems(self) -> tuple[str, ...]:
        """One line per problem; empty after a successful run."""
        problems = []
        if self.status != "SUCCESS":
            problems.append(f"the task ended as {self.status}: {self.task.fail_message}")
        mismatched = {
            node: version for node, version in self.results.versions.items() if version != str(self.target.version)
        }
        if mismatched:
            problems.append(f"these nodes do not run {self.target.version}: {mismatched}")
        return (*problems, *_list_client_problems(self.results))

    @property
    def sentence(self) -> str:
        """A one-sentence summary of the result."""
        if self.problems:
            return f"The upgrade has problems: {'; '.join(self.problems)}."
        results = self.results
        return (
            f"Shardlift upgraded {len(results.versions)} nodes from {self.source} to {self.target.reference} in "
            f"{format_duration(results.wall_s)}: all {results.loaded + results.verified.acknowledged:,} documents were "
            "found, and no request failed after retries."
        )

    def list_metrics(self) -> list[tuple[str, str, object]]:
        """Return a (JSON name, label, value) tuple for each metric, in display order."""
        boots = sum_boot_times_s(self.task)
        return [
            ("from", "from", self.source),
            ("to", "to", self.target.reference),
            ("strategy", "strategy", str(self.strategy)),
            ("status", "task", self.status),
            ("wall_s", "wall time, s", round(self.results.wall_s, 1)),
            ("boots_s", "sum of engine boots, s", round(boots, 1)),
            ("wall_per_boots", "wall time / boots", round(self.results.wall_s / boots, 2) if boots else None),
            ("bytes_moved", "bytes moved", self.task.bytes_moved),
            *_list_client_metrics(self.results),
        ]


def sum_boot_times_s(task: Task) -> float:
    """Return the total boot time in seconds, measured for each node from process start to first HTTP response."""
    return sum(
        (row.end - row.begin).total_seconds()
        for row in task.steps
        if row.order == SubStep.NODE_START and row.begin and row.end
    )


def _list_client_problems(results: LoadTestResult[str]) -> list[str]:
    problems = []
    if results.verified.lost:
        problems.append(f"lost acknowledged documents: {len(results.verified.lost)}, e.g. {results.verified.lost[:3]}")
    if results.verified.surplus:
        problems.append(f"duplicate documents: {results.verified.surplus}")
    if results.loaded_found != results.loaded:
        problems.append(f"only {results.loaded_found} of {results.loaded} loaded documents exist")
    for kind, stats in (("writes", results.probe.writes), ("searches", results.probe.searches)):
        if stats.failed:
            problems.append(f"{kind} that failed on every node: {stats.failed}, e.g. {stats.failures[:2]}")
    return problems


def _list_client_metrics(results: LoadTestResult[str]) -> list[tuple[str, str, object]]:
    writes = results.probe.writes
    searches = results.probe.searches
    both = (writes, searches)
    return [
        ("requests", "client requests", sum(stats.sent for stats in both)),
        ("met_down", "first attempts sent to the stopped node", sum(stats.connections_refused for stats in both)),
        (
            "failed_first_try",
            "first attempts that failed for other reasons",
            sum(stats.first_try_failed for stats in both),
        ),
        ("failed_after_retry", "failed after retries on other nodes", sum(stats.failed for stats in both)),
        ("write_p50_ms", "write latency p50, ms", _to_ms(writes.get_latency_s(0.5))),
        ("write_p99_ms", "write latency p99, ms", _to_ms(writes.get_latency_s(0.99))),
        ("search_p99_ms", "search latency p99, ms", _to_ms(searches.get_latency_s(0.99))),
        ("write_gap_ms", "longest gap between successful writes, ms", _to_ms(writes.longest_gap_s)),
        ("search_gap_ms", "longest gap between successful searches, ms", _to_ms(searches.longest_gap_s)),
        ("acknowledged", "documents acknowledged", results.verified.acknowledged),
        ("found", "of them found on every copy", results.verified.found),
        ("loaded", "documents loaded before", results.loaded),
        ("loaded_found", "of them found", results.loaded_found),
        ("versions", "versions reported by the nodes", ", ".join(sorted(set(results.versions.values())))),
    ]


def describe_failed_steps(task: Task) -> list[str]:
    """Return lines that describe each failed sub-step and its evidence."""
    lines = []
    for row in task.steps:
        if row.status is StepStatus.FAILED:
            lines.append(f"failed: {row.node}: {row.order} {row.name}: {row.desc}")
            for name, value in row.evidence.items():
                shown = "\n    ".join(str(item) for item in value) if isinstance(value, list | tuple) else value
                lines.append(f"  {name}: {shown}")
    return lines


def _to_ms(seconds: float) -> float:
    return round(seconds * 1000, 1)
