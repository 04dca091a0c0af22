"""Rules about lifecycle policies: ILM on Elasticsearch, and Index State Management (ISM) on OpenSearch."""

from collections.abc import Iterator

from shardlift.messages.formatting import format_names, pluralize
from shardlift.model import Finding
from shardlift.planning.advice.policies import ISM_IS_IDLE, advise_on_hidden_status
from shardlift.planning.lifecycle_work import find_pinned_indices
from shardlift.planning.policy_findings import (
    find_stuck_pins,
    iter_failed_policy_findings,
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
    """Warns if the lifecycle policy of an index has failed, because it no longer rolls over or deletes that index.

    The task does not depend on it, but the disks can fill meanwhile. On OpenSearch and Elasticsearch 6.8, the account
    needs the upgrade role.
    """
    observation = rule_input.observation
    yield from iter_failed_policy_findings(observation)
    if hidden := observation.policies.hidden:
        yield informs(
            format_names(hidden),
            reason=f"cannot check the lifecycle policy of {pluralize(len(hidden), 'index', 'indices')}",
            evidence="the engine omits each index whose policy status the account may not read",
            remedy=advise_on_hidden_status(observation.oldest_node.engine),
        )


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
