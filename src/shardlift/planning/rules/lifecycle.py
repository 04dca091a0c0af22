"""Rules about lifecycle policies: ILM on Elasticsearch, and Index State Management (ISM) on OpenSearch."""

from collections.abc import Iterator

from shardlift.messages.formatting import format_names, pluralize
from shardlift.model import Finding
from shardlift.planning.advice.policies import ISM_IS_IDLE, advise_on_pin
from shardlift.planning.lifecycle_work import find_pinned_indices
from shardlift.planning.rules.rule_input import RuleInput, informs, warns
from shardlift.planning.rules.scope import UPGRADES, RestartMode, RuleStage, rule

_FINDINGS_MAX = 20


@rule(RuleStage.PLAN)
def no_pinned_indices(rule_input: RuleInput) -> Iterator[Finding]:
    """Reports indices that a lifecycle policy has pinned to one node for a shrink.

    The task waits for such an index before it stops a node that holds a copy. The other rules judge the cluster as it
    will be without the pin. The rule warns if the policy has failed or is stopped, because waiting cannot help then.
    """
    observation = rule_input.observation
    pinned = find_pinned_indices(observation)
    policies = observation.policies
    stuck = sorted(name for name in pinned if policies.is_stopped or name in policies.failed_indices)
    cause = "ILM is stopped" if policies.is_stopped else "the policy has failed"
    for name in stuck[:_FINDINGS_MAX]:
        yield warns(
            name,
            reason="a lifecycle policy has pinned the index to one node, and cannot finish the shrink, so replicas "
            "stay unassigned after their node restarts, and the task fails at a shard's last copy",
            evidence=f"{pinned[name]} is set, and {cause}",
            remedy=advise_on_pin(name, pinned[name]),
        )
    if shrinking := sorted(pinned.keys() - stuck):
        yield informs(
            format_names(shrinking),
            reason=f"a lifecycle policy is shrinking {pluralize(len(shrinking), 'index', 'indices')}, which may delay "
            "the task",
            evidence=f"{pinned[shrinking[0]]} is set",
            remedy="no action is needed: the task waits for a shrink before it stops a node that holds the index",
        )


@rule(RuleStage.PLAN, mode=RestartMode.ROLLING, kinds=UPGRADES)
def policies_keep_running(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if the cluster has ISM policies, because OpenSearch runs none of them while node versions differ.

    That lasts from the first upgraded node to the last one, even for a patch release. It includes every wait for an
    approval, a maintenance window or a retry. Elasticsearch's ILM keeps running.
    """
    versions = {node.version for node in rule_input.observation.nodes} | {rule_input.image.version}
    if rule_input.observation.policies.uses_ism and len(versions) > 1:
        approval = ", and approve the canary soon" if rule_input.canary else ""
        yield warns(
            reason=f"{ISM_IS_IDLE}, so no index rolls over or is deleted until the last node is upgraded",
            evidence="the cluster uses Index State Management (ISM)",
            remedy=f"make sure that the disks have room for all writes during the upgrade{approval}",
        )
