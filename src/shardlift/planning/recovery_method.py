"""Selection of the method for undoing an upgrade, with a snapshot restore as the last resort."""

from collections.abc import Collection
from enum import Enum, auto

from shardlift.model import Finding, Forecast, Strategy
from shardlift.model.finding import FindingTag
from shardlift.planning.plan.canary import list_closed_indices_at_risk
from shardlift.planning.rejection import find_version_obstacle
from shardlift.planning.rules.rule_input import RuleInput


class RecoveryMethod(Enum):
    """The first available method for undoing an upgrade.

    `REJECT`: the canary can be rejected while it waits for approval.
    `ROLLBACK`: all nodes can be rolled back until the upgrade is finalized.
    `NO_OLD_PACKAGE`: the canary's host cannot obtain its old version again.
    `SNAPSHOT`: only a snapshot restore is possible.
    """

    REJECT = auto()
    ROLLBACK = auto()
    NO_OLD_PACKAGE = auto()
    SNAPSHOT = auto()


def choose_recovery_method(
    rule_input: RuleInput, findings: Collection[Finding], forecast: Forecast | None
) -> RecoveryMethod:
    """Return the first available method for undoing the upgrade.

    A canary can be reverted only if no other node runs the new version by then.
    """
    if rule_input.can_save_rollback_data:
        return RecoveryMethod.ROLLBACK
    first = not rule_input.missing_nodes and len(rule_input.pending_nodes) == len(rule_input.cluster.nodes)
    first &= rule_input.strategy is not Strategy.SURGE  # its spare node runs the new version before the canary does
    if not (rule_input.canary and first and forecast is not None):
        return RecoveryMethod.SNAPSHOT
    if not _can_revert(rule_input, forecast.nodes[0].name):
        return RecoveryMethod.SNAPSHOT
    missing = {finding.subject for finding in findings if finding.tag is FindingTag.NO_OLD_PACKAGE}
    return RecoveryMethod.NO_OLD_PACKAGE if forecast.nodes[0].name in missing else RecoveryMethod.REJECT


def _can_revert(rule_input: RuleInput, canary: str) -> bool:
    """Return whether the observed cluster would allow a rejection of this canary."""
    member = rule_input.observation.find_node(canary)
    others = [node for node in rule_input.observation.nodes if node.name != canary]
    if member is None or list_closed_indices_at_risk(canary, rule_input):
        return False
    return find_version_obstacle(others, member.engine, member.version, str(rule_input.image.version)) is None
