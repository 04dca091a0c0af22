"""The rule that an upgrade can take a snapshot before its first irreversible step."""

from collections.abc import Iterator
from dataclasses import replace

from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Finding, TaskKind
from shardlift.model.backups import REPOSITORY
from shardlift.model.plan import PlannedSnapshot
from shardlift.model.repository_storage import DEFAULT_DIRECTORY
from shardlift.model.snapshot import CREATE_SNAPSHOT, RepositoryWriter
from shardlift.planning.repositories import RepositoryChoice, advise_upgrade_role, choose_repository
from shardlift.planning.rules.repository_survival import advise_saving, describe_loss, list_doomed_places
from shardlift.planning.rules.rule_input import RuleInput, blocks, informs, warns
from shardlift.planning.rules.scope import UPGRADES, RuleStage, rule
from shardlift.planning.snapshot_space import MORE_SPACE, find_space_problem
from shardlift.planning.snapshots import is_past_old_version


@rule(RuleStage.PLAN, kinds=UPGRADES, verified_if=lambda rule_input: plan_snapshot(rule_input) is not None)
def snapshot_possible(rule_input: RuleInput) -> Iterator[Finding]:
    """Unless you add `--no-snapshot`: the cluster has a working repository of its own, and the account can write to it.

    After the first shard has reached the new version, only a snapshot can undo the upgrade.
    `shardlift docs snapshots#repositories` explains which repository Shardlift chooses. With host access, the snapshot
    must also fit, and outlive the upgrade. Unless you add `--snapshot`, the rule does not block the upgrades that
    `shardlift docs backups#the-snapshot-of-an-upgrade` exempts. It warns if you have chosen a repository that another
    cluster has written to.
    """
    if rule_input.snapshot is False or not rule_input.pending_nodes:
        return
    choice = _choose_usable_repository(rule_input)
    is_misnamed = bool(rule_input.repository) and choice.repository is None
    if choice.problem and (_is_snapshot_required(rule_input) or is_misnamed):
        yield blocks(
            reason="the snapshot before the upgrade cannot be taken",
            evidence=choice.problem,
            remedy=advise("{}; or {} to upgrade without one", choice.remedy, _name_waiver(rule_input)),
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
    return bool(rule_input.snapshot) or not _is_exempt(rule_input)


def _is_exempt(rule_input: RuleInput) -> bool:
    """Return whether the whole task has another way back, stops no healthy node, or is too late for a snapshot."""
    if rule_input.rebuilds_first:
        return False
    is_too_late = is_past_old_version(rule_input.observation, rule_input.cluster.version, rule_input.image.version)
    return rule_input.can_save_rollback_data or rule_input.is_only_repairing or is_too_late


def _name_waiver(rule_input: RuleInput) -> str:
    if not rule_input.snapshot:
        return "add --no-snapshot"
    return "omit --snapshot" if _is_exempt(rule_input) else "replace --snapshot with --no-snapshot"


def _choose_usable_repository(rule_input: RuleInput) -> RepositoryChoice:
    observation, cluster = rule_input.observation, rule_input.cluster
    if observation.snapshotted_indices is None:
        return RepositoryChoice(None, "GET _snapshot/_all failed", "make sure that it succeeds for this account")
    choice = choose_repository(cluster, observation.repositories, rule_input.repository)
    if not choice.problem and CREATE_SNAPSHOT in (observation.missing_privileges or ()):
        problem = f"the account lacks the privilege {CREATE_SNAPSHOT}"
        return RepositoryChoice(choice.repository, problem, advise_upgrade_role(cluster))
    if choice.repository is None:
        return _advise_lasting_directory(rule_input, choice)
    return choice if choice.problem else _check_storage(rule_input, choice.repository.name, choice)


def _advise_lasting_directory(rule_input: RuleInput, choice: RepositoryChoice) -> RepositoryChoice:
    """Keep the advice to register a repository from leading to a directory that the upgrade deletes."""
    if place := next(iter(list_doomed_places(rule_input, DEFAULT_DIRECTORY).values()), None):
        first = advise("path.repo {}: {}", describe_loss(place), advise_saving(rule_input, place))
        return replace(choice, remedy=advise("{}. Then {}", first, choice.remedy))
    return choice


def _check_storage(rule_input: RuleInput, name: str, choice: RepositoryChoice) -> RepositoryChoice:
    known = rule_input.repository_storage
    if place := next(iter(list_doomed_places(rule_input, name).values()), None):
        # With snapshots in it, another finding has the steps, and they must be followed only once.
        remedy = (
            "save it as the other finding describes" if known[name].has_snapshots else advise_saving(rule_input, place)
        )
        return replace(choice, problem=f"repository {quote_name(name)} {describe_loss(place)}", remedy=remedy)
    # A provisioned cluster gets its repository with its first snapshot.
    is_pending = name == REPOSITORY and all(entry.name != name for entry in rule_input.observation.repositories)
    if (storage := known.get(DEFAULT_DIRECTORY if is_pending else name)) is None:
        return choice
    saves = rule_input.can_save_rollback_data
    problem = find_space_problem(rule_input.observation, name, storage, saves_rollback_data=saves)
    return replace(choice, problem=problem, remedy=MORE_SPACE) if problem else choice
