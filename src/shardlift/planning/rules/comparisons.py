"""The rule about the result of `shardlift compare`."""

from collections.abc import Iterator

from shardlift.model import Finding
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.planning.rules.scope import UPGRADES, RuleStage, rule


def _has_failed(rule_input: RuleInput) -> bool:
    return rule_input.image.reference in rule_input.failed_comparisons and bool(rule_input.pending_nodes)


@rule(RuleStage.PLAN, kinds=UPGRADES, only_if=_has_failed, ignorable="a failed comparison")
def comparison_passed(rule_input: RuleInput) -> Iterator[Finding]:
    """The cluster's latest comparison with the target version has not failed.

    The rule blocks if the comparison has shown that the application is affected. It warns if only generated queries
    differ, or if another of your conditions has failed. See `shardlift docs compare`.
    """
    yield rule_input.failed_comparisons[rule_input.image.reference]
