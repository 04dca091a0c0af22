"""The verdict of a comparison, and the commands that repeat or complete it."""

from collections.abc import Iterable
from dataclasses import replace

from shardlift.comparison.gate import list_gate_failures
from shardlift.messages.formatting import pluralize
from shardlift.messages.quoting import command
from shardlift.messages.remedy import quote_shell_argument
from shardlift.model.comparison import APPLICATION, Comparison, CopiedIndex, DataCoverage, Outcome, Source
from shardlift.model.job import Job

_QUERIES_AND_OBJECTS = APPLICATION - {Source.DOCUMENTS}
_FILE_PLACEHOLDER = "FILE"


def evaluate_outcome(outcome: Outcome) -> tuple[bool, str]:
    """Return whether the application is unaffected, and a description that includes the amount of compared data."""
    is_ok, verdict = _evaluate_requests(outcome)
    if outcome.coverage is None or not outcome.compared:
        return is_ok, verdict
    return is_ok, f"{verdict} ({_describe_coverage(outcome.coverage)})"


def _evaluate_requests(outcome: Outcome) -> tuple[bool, str]:
    if not outcome.compared:
        cause = "the target did not start" if outcome.has_startup_failure else "no request ran on both versions"
        return False, f"not compared, because {cause} in the sandbox"
    total = outcome.sum_tallies(_QUERIES_AND_OBJECTS)
    requests = f"{total.compared:,} application request{'s' * (total.compared != 1)}"
    missed = outcome.sum_tallies(APPLICATION).not_compared
    gap = f"; {missed:,} could not be compared" * bool(missed)
    if total.different:
        verb = "fails or returns" if total.different == 1 else "fail or return"
        return False, f"{total.different:,} of {requests} {verb} different results{gap}"
    if outcome.has_startup_failure:
        return False, "some indices were not compared, because the target did not open them in the sandbox"
    if findings := sum(
        difference.affects_application and difference.alters_results for difference in outcome.differences
    ):
        return False, f"{pluralize(findings, 'finding affects', 'findings affect')} your application{gap}"
    if not total.compared:
        return not missed, f"no application request ran{gap}" if outcome.tallies else "no application request differs"
    scores = f", but {total.rescored:,} with different scores or ranking" * bool(total.rescored)
    return not missed, f"{requests} returned the same results{scores}{gap}"


def _describe_coverage(coverage: DataCoverage) -> str:
    documents = format_document_share(coverage.documents, coverage.total_documents)
    if others := coverage.total_indices - coverage.indices:
        return f"{documents}; {pluralize(others, 'more index was', 'more indices were')} not copied"
    return documents


def format_document_share(documents: int, total: int | None) -> str:
    known = "an unknown number of" if total is None else f"{total:,}"
    return f"{documents:,} of {known} document{'s' * (total != 1)}"


def has_failed(comparison: Comparison) -> bool:
    """Return whether the comparison's result causes exit code 3, or shows that the application's results change."""
    if (outcome := comparison.outcome) is None:
        return False
    if any(difference.affects_application and difference.alters_results for difference in outcome.differences):
        return True
    return bool(list_gate_failures(comparison.fail_on, outcome)) if comparison.fail_on else not outcome.ok


def find_current_result(jobs: Iterable[Job], target: str) -> Job | None:
    """Return the comparison job whose result applies to the target release. `jobs` is sorted newest first.

    This is the latest result, unless an earlier comparison failed and the later ones tested less.
    """
    results = [(job, run) for job in jobs if (run := job.comparison) and run.target == target and run.outcome]
    for position, (job, comparison) in enumerate(results):
        if has_failed(comparison) and not any(_supersedes(later, comparison) for _, later in results[:position]):
            return job
    return results[0][0] if results else None


def _supersedes(later: Comparison, earlier: Comparison) -> bool:
    """Return whether a comparison repeats an earlier one. The query file may differ, because a fix changes it."""
    has_same_indices = later.patterns in {(), ("*",)} or set(later.patterns) >= set(earlier.patterns or ("*",))
    restored = {copy.index for copy in _get_copies(earlier) if copy.snapshot}
    has_less_data = any(copy.index in restored and not copy.snapshot for copy in _get_copies(later))
    return has_same_indices and not has_less_data and bool(later.file_digest or not earlier.file_digest)


def _get_copies(comparison: Comparison) -> tuple[CopiedIndex, ...]:
    return comparison.outcome.copied if comparison.outcome else ()


def build_compare_command(cluster: str, comparison: Comparison) -> str:
    """Return the command that repeats a comparison. Show it together with `explain_file_placeholder`."""
    options = {
        "--indices": ",".join(comparison.patterns),
        "--queries": comparison.file_digest and (comparison.file_path or _FILE_PLACEHOLDER),
        "--fail-on": ",".join(comparison.fail_on),
        "--listen": "" if comparison.listen_s is None else f"{comparison.listen_s:.0f}s",
        "--on": comparison.node if comparison.is_node_requested else "",
    }
    arguments = (f"{name} {quote_shell_argument(value)}" for name, value in options.items() if value)
    return " ".join((command("shardlift compare {} --to {}", cluster, comparison.target.partition(":")[2]), *arguments))


def build_completion_command(cluster: str, comparison: Comparison) -> str:
    """Return the command that compares more of the data, or an empty string if there is none."""
    coverage = comparison.outcome.coverage if comparison.outcome else None
    if coverage is None or not (coverage.needs_snapshot or coverage.needs_all_indices):
        return ""
    patterns = ("*",) if coverage.needs_all_indices else comparison.patterns
    snapshot = command("shardlift snapshot create {} && ", cluster) if coverage.needs_snapshot else ""
    return snapshot + build_compare_command(cluster, replace(comparison, patterns=patterns))


def explain_file_placeholder(comparison: Comparison) -> str:
    """Return a clause that explains the command's placeholder, if the queries came from a pipe or the web UI."""
    return f", with your queries in {_FILE_PLACEHOLDER}" if comparison.file_digest and not comparison.file_path else ""
