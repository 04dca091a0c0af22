"""The part of `index_compatible` that names the old indices which the target version opens only for reading."""

from collections.abc import Iterable, Iterator

from shardlift.messages.formatting import format_names, format_release
from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import advise
from shardlift.model import Finding
from shardlift.model.finding import FindingTopic
from shardlift.planning.paths.versions import is_opened_read_only
from shardlift.planning.rules.rule_input import RuleInput, informs, warns


def warn_about_read_only_indices(rule_input: RuleInput) -> Iterator[Finding]:
    """Yield warnings whose `details` name every index that the upgrade makes read-only."""
    target = rule_input.image
    running = {(node.engine, node.version) for node in rule_input.observation.nodes}
    affected = [
        index
        for index in rule_input.observation.indices
        if is_opened_read_only(target.engine, target.version, index)
        and not index.is_searchable_snapshot  # it has never been writable
        and not all(is_opened_read_only(*release, index) for release in running)
    ]
    release = format_release(target.reference)
    if closed := sorted(index.name for index in affected if index.closed):
        names = format_names([*map(quote_name, closed)])
        yield warns(
            reason=f"on {release}, these closed indices will be permanently read-only",
            evidence="they are too old for writes, and Shardlift rebuilds no closed index",
            remedy=advise(
                "to keep {} writable, open it before the upgrade, so that it can be rebuilt: {}",
                "each one" if closed[1:] else "the index",
                request("POST {}/_open", closed[0]),
            ),
            details=closed,
            topic=FindingTopic.READ_ONLY_INDICES,
            afterward=f"to write to {names} again, copy the documents into a new index",
        )
    if blocked := sorted(index.name for index in affected if not index.closed):
        yield informs(
            reason=f"on {release}, these indices will be permanently read-only",
            evidence="they are too old for writes, so their write block cannot be removed there",
            remedy="to write to one of them later, copy its documents into a new index",
            details=blocked,
            topic=FindingTopic.READ_ONLY_INDICES,
        )


def list_read_only_indices(findings: Iterable[Finding]) -> tuple[str, ...]:
    """Return the sorted names of the indices that a hop makes read-only, from the findings in its plan."""
    lists = (finding.details for finding in findings if finding.topic is FindingTopic.READ_ONLY_INDICES)
    return tuple(sorted({name for names in lists for name in names}))
