"""Rules about lifecycle and snapshot policies: ILM and SLM on Elasticsearch, and ISM and SM on OpenSearch."""

from collections.abc import Iterator

from shardlift.messages.formatting import format_names, pluralize
from shardlift.model import Finding
from shardlift.planning.advice.policies import ISM_IS_IDLE
from shardlift.planning.lifecycle_work import find_pinned_indices
from shardlift.planning.policy_findings import (
    find_stuck_pins,
    iter_failed_policy_findings,
    iter_schedule_findings,
    iter_stuck_pin_findings,
    iter_timeout_findings,
)
from shardlift.planning.rules.rule_input import RuleInput, informs, warns
from shardlift.planning.rules.scope import UPGRADES, RestartMode, RuleStage, rule


@rule(RuleStage.PLAN)
def no_pinned_indices(rule_input: RuleInput) -> Iterator[Finding]:
    """Reports indices that a lifecycle policy has pinned to one node for a shrink.

    The task waits for such an index before it stops a node that holds a copy. The other rules judge the cluster as it
    will be without the pin. The rule warns if the policy has failed, is stopped or is idle, because waiting cannot help
    then.
    """
    observation = rule_input.observation
    pinned = find_pinned_indices(observation)
    stuck = find_stuck_pins(observation)
    yield from iter_stuck_pin_findings(observation)
    if shrinking := sorted(pinned.keys() - stuck):
        yield informs(
            format_names(shrinking),
            reason=f"a lifecycle policy is shrinking {pluralize(len(shrinking), 'index', 'indices')}, which may delay "
            "the task",
            evidence=f"{pinned[shrinking[0]]} is set",
            remedy="no action is needed: the task waits for a shrink before it stops a node that holds the index",
        )


@rule(RuleStage.PLAN)
def no_failed_policies(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if ILM or ISM is stopped, or if the policy of an index has failed, keeps failing or does not exist.

    The task does not depend on it, but the disks can fill while no index rolls over or is deleted. A step that the
    engine retries counts as failing until a retry works, which can take two of ILM's polls to show.
    """
    yield from iter_failed_policy_findings(rule_input.observation)


@rule(RuleStage.PLAN)
def no_failed_snapshot_policies(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if SLM is stopped, an SM policy is disabled, or the last run of a snapshot policy has failed.

    The task does not depend on it, but the cluster's own backups are out of date.
    """
    observation = rule_input.observation
    if observation.nodes:
        yield from iter_schedule_findings(observation.policies.schedules, observation.nodes[0].engine)


@rule(RuleStage.PLAN, mode=RestartMode.ROLLING, kinds=UPGRADES)
def policies_keep_running(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if the cluster has ISM policies, because OpenSearch runs none of them while node versions differ.

    That lasts from the first upgraded node to the last one, even for a patch release. It includes every wait for an
    approval, a maintenance window or a retry. The timeouts of running actions keep counting, so the rule lists those
    of the next 24 hours. Elasticsearch's ILM keeps running.
    """
    versions = {node.version for node in rule_input.observation.nodes} | {rule_input.image.version}
    if rule_input.observation.policies.uses_ism and len(versions) > 1:
        approval = ", and approve the canary soon" if rule_input.canary else ""
        yield warns(
            reason=f"{ISM_IS_IDLE}, so no index rolls over or is deleted until the last node is upgraded",
            evidence="the cluster uses Index State Management (ISM)",
            remedy=f"make sure that the disks have room for all writes during the upgrade{approval}",
        )
        yield from iter_timeout_findings(rule_input.observation)
