"""The rule that an upgrade can take a snapshot before its first irreversible step."""

from collections.abc import Iterator

from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Finding, TaskKind
from shardlift.model.plan import PlannedSnapshot
from shardlift.model.snapshot import CREATE_SNAPSHOT, RepositoryWriter
from shardlift.planning.repositories import RepositoryChoice, advise_upgrade_role, choose_repository
from shardlift.planning.rules.rule_input import RuleInput, blocks, informs, warns
from shardlift.planning.rules.scope import UPGRADES, RuleStage, rule


@rule(RuleStage.PLAN, kinds=UPGRADES, verified_if=lambda rule_input: plan_snapshot(rule_input) is not None)
def snapshot_possible(rule_input: RuleInput) -> Iterator[Finding]:
    """Unless you add `--no-snapshot`: the cluster has a working repository of its own, and the account can write to it.

    After the first shard has reached the new version, only a snapshot can undo the upgrade.
    `shardlift docs snapshots#repositories` explains which repository Shardlift chooses. The rule does not block a
    full-cluster restart that saves rollback data, a repair, or the rest of a partly upgraded cluster. It warns if you
    have chosen a repository that another cluster has written to.
    """
    if rule_input.snapshot is False or not rule_input.pending_nodes:
        return
    choice = _choose_usable_repository(rule_input)
    is_misnamed = bool(rule_input.repository) and choice.repository is None
    if choice.problem and (_is_snapshot_required(rule_input) or is_misnamed):
        yield blocks(
            reason="the snapshot before the upgrade cannot be taken",
            evidence=choice.problem,
            remedy=advise("{}; or add --no-snapshot to upgrade without one", choice.remedy),
        )
    elif choice.problem:
        yield informs(reason="the upgrade starts without a new snapshot", evidence=choice.problem, remedy=choice.remedy)
    elif choice.repository is not None and choice.repository.writer is RepositoryWriter.OTHER_CLUSTER:
        yield warns(
            reason=f"another cluster has written to the chosen repository {quote_name(choice.repository.name)}",
            evidence="its latest snapshot by Shardlift has a different cluster UUID",
            remedy="unless that cluster is gone, choose another with --repository; a second writer ends its backups",
        )


def plan_snapshot(rule_input: RuleInput) -> PlannedSnapshot | None:
    """Return where the task takes its snapshots, or None if it takes none."""
    if rule_input.kind is not TaskKind.UPGRADING or rule_input.snapshot is False:
        return None
    choice = _choose_usable_repository(rule_input)
    if choice.repository is None or choice.problem:
        return None
    return PlannedSnapshot(choice.repository.name, _is_snapshot_required(rule_input))


def _is_snapshot_required(rule_input: RuleInput) -> bool:
    # A node whose upgrade has failed stays pending, even if an operator has started it on the new version.
    is_mixed = len({node.version == rule_input.image.version for node in rule_input.observation.nodes}) > 1
    is_partly_upgraded = is_mixed or len(rule_input.pending_nodes) < len(rule_input.cluster.nodes)
    is_exempt = rule_input.can_save_rollback_data or rule_input.missing_nodes or is_partly_upgraded
    return rule_input.rebuilds_first or not is_exempt


def _choose_usable_repository(rule_input: RuleInput) -> RepositoryChoice:
    observation, cluster = rule_input.observation, rule_input.cluster
    if observation.snapshotted_indices is None:
        return RepositoryChoice(None, "GET _snapshot/_all failed", "make sure that it succeeds for this account")
    choice = choose_repository(cluster, observation.repositories, rule_input.repository)
    if not choice.problem and CREATE_SNAPSHOT in (observation.missing_privileges or ()):
        problem = f"the account lacks the privilege {CREATE_SNAPSHOT}"
        return RepositoryChoice(choice.repository, problem, advise_upgrade_role(cluster))
    return choice
