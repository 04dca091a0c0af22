"""Rules that check whether a cluster can be restored from its snapshots."""

from collections import Counter
from collections.abc import Iterator
from datetime import timedelta

from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, Finding, Observation, ObservedRepository, TaskKind
from shardlift.model.finding import FindingTag
from shardlift.model.host_report import parse_version
from shardlift.model.release_order import get_engine_of_version
from shardlift.model.snapshot import CREATE_SNAPSHOT, RepositoryWriter
from shardlift.planning.advice.remedy_requests import format_snapshot_request
from shardlift.planning.repositories import (
    REPAIR_STORAGE,
    advise_repository_repair,
    advise_repository_rotation,
    advise_upgrade_role,
    choose_repository,
)
from shardlift.planning.rules.fresh_snapshot import plan_snapshot
from shardlift.planning.rules.rule_input import RuleInput, blocks, informs, warns
from shardlift.planning.rules.scope import UPGRADES, RuleStage, rule
from shardlift.planning.snapshots import list_indices_with_too_new_backup
from shardlift.releases.snapshot_formats import FIRST_TOLERANT, rejects_elasticsearch_snapshots

_BACKUP_AGE_MAX = timedelta(days=2)
_ELASTICSEARCH = EngineKind.ELASTICSEARCH


def checks_backups_now(rule_input: RuleInput) -> bool:
    return rule_input.backup_check and not (rule_input.snapshot and plan_snapshot(rule_input))


@rule(RuleStage.PLAN, verified_if=checks_backups_now)
def indices_backed_up(rule_input: RuleInput) -> Iterator[Finding]:
    """With `--backup-check`: every index is in a successful snapshot, including closed and system indices.

    `shardlift docs backups#backup-check` explains which snapshots count. A mounted index also needs the snapshot that
    it is mounted from. The rule warns if an index's latest snapshot is older than two days or is missing shards. It
    also warns about each repository that is broken, slow or unsafe after a rollback, or whose last verification could
    not run. If the cluster is partly upgraded, it warns about snapshots that only the new version can restore. With
    an explicit `--snapshot`, the rule runs after that snapshot.
    """
    if not checks_backups_now(rule_input):
        return
    without = "set indices_backup_check to false"
    if rule_input.kind is TaskKind.UPGRADING:  # the other commands lack that option
        without = "omit --backup-check (in the CSS API, set indices_backup_check to false)"
    if rule_input.downtime and rule_input.kind is TaskKind.UPGRADING and not rule_input.can_save_rollback_data:
        without = without if plan_snapshot(rule_input) else ""  # `way_back_exists` also requires a snapshot
    yield from check_snapshot_coverage(rule_input, without)


def check_snapshot_coverage(rule_input: RuleInput, alternative: str) -> Iterator[Finding]:
    """Yield findings about anything that prevents restoring every index from a snapshot.

    `alternative` is another remedy to offer, or an empty string.
    """
    observation = rule_input.observation
    if observation.snapshotted_indices is None:
        yield blocks(
            reason="Shardlift cannot determine whether the indices are in a snapshot",
            evidence="GET _snapshot/_all failed",
            remedy="make sure that GET _snapshot/_all succeeds for this account, then try "
            f"again{alternative and f'; or {alternative}'}",
        )
        return
    yield from _check_mount_sources(observation, alternative)
    uncovered = {index.name for index in observation.indices} - observation.snapshotted_indices
    missing = sorted(uncovered - observation.lost_mounts.keys())
    if missing:
        yield blocks(
            format_names(missing),
            reason=f"{pluralize(len(missing), 'index is', 'indices are')} not in any successful snapshot",
            evidence=_explain_missing_backups(observation, missing),
            remedy=advise("{}{}", _advise_taking_snapshot(rule_input), alternative and f", or {alternative}"),
            tag=FindingTag.SNAPSHOT_POSSIBLE if _can_take_snapshot(rule_input) else None,
        )
    stale = {
        name: f"{name}: {backup.snapshot} started at {backup.started_at:%Y-%m-%d %H:%M} UTC"
        + (f", and the newer {backup.partial_snapshot} is missing shards" if backup.partial_snapshot else "")
        for name, backup in sorted(observation.backups.items())
        if backup.started_at is not None
        and (observation.at - backup.started_at > _BACKUP_AGE_MAX or backup.partial_snapshot)
    }
    if stale:
        yield warns(
            format_names(list(stale)),
            reason=f"the latest snapshot of {pluralize(len(stale), 'index', 'indices')} is old or incomplete",
            evidence=format_names(list(stale.values())),
            remedy=_advise_taking_snapshot(rule_input),
        )
    if rule_input.kind is TaskKind.UPGRADING:
        yield from check_rollback_snapshots(observation)
    for repository in observation.repositories:
        yield from _check_repository_verification(rule_input, repository)
        if repository.unsafe:
            yield warns(
                reason=f"new snapshots in repository {quote_name(repository.name)} do not count as backups",
                evidence="they may reuse files from a rolled-back upgrade, and then fail to restore",
                remedy=advise_repository_rotation(rule_input.cluster.name),
            )
        if repository.problem:
            yield warns(
                reason=(
                    f"repository {quote_name(repository.name)} is broken, slow or large, "
                    "so the snapshots that were not read do not count"
                ),
                evidence=repository.problem,
                remedy=REPAIR_STORAGE,
            )


def _check_mount_sources(observation: Observation, alternative: str) -> Iterator[Finding]:
    if lost := sorted(observation.lost_mounts.items()):
        yield blocks(
            format_names([index for index, _ in lost]),
            reason=f"the source snapshot of {pluralize(len(lost), 'mounted index', 'mounted indices')} is missing",
            evidence=format_names([f"{quote_name(index)} is mounted from {quote_name(name)}" for index, name in lost])
            + "; no readable repository has that snapshot, and later snapshots of a mounted index contain no data",
            remedy=advise(
                "register or repair the repository that has the source snapshot{}; or delete the mounted index, which "
                "loses any documents that you have not copied from it",
                alternative and f"; or {alternative}",
            ),
        )


def check_rollback_snapshots(observation: Observation) -> Iterator[Finding]:
    """Warn about backups that cannot undo the upgrade. A block would have no remedy: a new snapshot is no better."""
    rollback = observation.rollback_backups
    if rollback is None or not (names := list_indices_with_too_new_backup(observation)):
        return
    earlier = sorted({rollback.backups[name].snapshot for name in names if name in rollback.backups})
    lost = [name for name in names if name not in rollback.backups]
    latest = sorted({observation.backups[name].snapshot for name in names})
    yield warns(
        format_names(names),
        reason=f"the latest snapshot of {pluralize(len(names), 'index', 'indices')} cannot be used for a rollback "
        f"to {rollback.version}",
        evidence=f"{format_names(latest)} may contain files of a newer version"
        + (f"; no earlier snapshot contains {format_names(lost)}" if lost else ""),
        remedy=f"keep the snapshots that {rollback.version} can restore: {format_names(earlier)}"
        if earlier
        else f"accept that these indices cannot be restored on {rollback.version}",
    )


def _check_repository_verification(rule_input: RuleInput, repository: ObservedRepository) -> Iterator[Finding]:
    result = repository.verification
    name = quote_name(repository.name)
    if result and result.failure:
        yield warns(
            reason=f"repository {name} failed verification, so its snapshots do not count",
            evidence=f"{result.failure}{result.skipped and f'; the latest attempt could not run: {result.skipped}'}",
            remedy=_advise_repair(rule_input, repository),
        )
    elif repository.unverified and result and result.skipped:
        yield informs(
            reason=f"repository {name} could not be verified",
            evidence=result.skipped,
            remedy=advise(
                "after a timeout, try again when no snapshot is running. If the account lacks the privilege, grant it "
                "the role from `shardlift cluster role {} --upgrade`",
                rule_input.cluster.engine,
            ),
        )


def _advise_repair(rule_input: RuleInput, repository: ObservedRepository) -> str:
    if (
        rule_input.cluster.id
        and repository == choose_repository(rule_input.cluster, rule_input.observation.repositories).repository
    ):
        return advise_repository_repair(rule_input.cluster.name)
    return "register the repository at an empty location that all nodes can write to, and take a new snapshot"


@rule(RuleStage.PLAN, verified_if=lambda rule_input: rule_input.observation.missing_privileges is not None)
def way_back_permitted(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if the account of an adopted cluster with a repository lacks the permissions for restores and rollbacks.

    A rollback registers each repository again. OpenSearch cannot list an account's permissions, so there the check
    tests only two of them: it tries to unregister and to write to a name that no repository can have. Those requests
    appear in the audit log.
    """
    if missing := [name for name in rule_input.observation.missing_privileges or () if name != CREATE_SNAPSHOT]:
        yield warns(
            reason="the account lacks the permissions for restores and rollbacks",
            evidence=f"missing: {format_names(missing)}",
            remedy=advise_upgrade_role(rule_input.cluster),
        )


def _breaks_listings(rule_input: RuleInput) -> bool:
    return rejects_elasticsearch_snapshots(rule_input.image.version)


@rule(RuleStage.PLAN, kinds=UPGRADES, only_if=_breaks_listings)
def snapshots_stay_readable(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns before OpenSearch 3.0 to 3.7 if a repository has a snapshot that Elasticsearch has taken.

    `GET _snapshot/REPOSITORY/_all` and `_cat/snapshots` then fail for the whole repository. The snapshots stay intact,
    and Shardlift can still list and delete them.
    """
    observation, cluster = rule_input.observation, rule_input.cluster
    versions = {snapshot.name: parse_version(snapshot.version) for snapshot in observation.snapshots}
    old = [name for name, version in versions.items() if version and get_engine_of_version(version) is _ELASTICSEARCH]
    evidence = [f"Elasticsearch has taken {format_names([*map(quote_name, old)])}"] if old else []
    if cluster.engine is _ELASTICSEARCH and plan_snapshot(rule_input):
        evidence.append("this upgrade starts with a snapshot on Elasticsearch")
    if evidence:
        deletion = advise(
            "once you no longer need a way back to Elasticsearch, delete its snapshots with "
            "`shardlift snapshot delete {} NAME`",
            cluster.name or "CLUSTER",
        )
        yield warns(
            reason=f"OpenSearch {rule_input.image.version} cannot list a repository with a snapshot by Elasticsearch",
            evidence="; ".join(evidence) + ". GET _snapshot/REPOSITORY/_all and _cat/snapshots will fail",
            remedy=advise("upgrade to OpenSearch {} or later instead; or, {}", str(FIRST_TOLERANT), deletion),
            afterward=deletion,
        )


def _explain_missing_backups(observation: Observation, missing: list[str]) -> str:
    parts = [
        f"{pluralize(len(observation.snapshotted_indices), 'index is', 'indices are')} in a snapshot"
        if observation.snapshotted_indices
        else "no index is in a snapshot"
    ]
    if uncounted := list(
        dict.fromkeys(observation.unusable_backups[name] for name in missing if name in observation.unusable_backups)
    ):
        parts.append(format_names(uncounted))
    failures = (
        repository.verification.failure
        for repository in observation.repositories
        if repository.verification and repository.has_failed_verification
    )
    if failure := next(failures, ""):  # warnings are not shown when a request is rejected
        parts.append(failure)
    if read_only := [repository.name for repository in observation.repositories if repository.read_only]:
        parts.append(f"read-only repositories do not count: {format_names(read_only)}")
    if source_only := [repository.name for repository in observation.repositories if repository.is_source_only]:
        parts.append(f"source-only repositories do not count: {format_names(source_only)}")
    return "; ".join(parts)


def _can_take_snapshot(rule_input: RuleInput) -> bool:
    """Return whether Shardlift can take a snapshot of the cluster itself.

    This is never possible for an unregistered cluster, which has no ID.
    """
    cluster = rule_input.cluster
    return bool(cluster.id) and not choose_repository(cluster, rule_input.observation.repositories).problem


def _is_usable(repository: ObservedRepository) -> bool:
    is_working = not (repository.problem or repository.unsafe or repository.has_failed_verification)
    return is_working and repository.can_receive_backups and repository.writer is not RepositoryWriter.OTHER_CLUSTER


def _advise_taking_snapshot(rule_input: RuleInput) -> str:
    """Return instructions for taking a snapshot of all indices in a working repository."""
    cluster = rule_input.cluster
    observation = rule_input.observation
    working = [repository for repository in observation.repositories if _is_usable(repository)]
    if _can_take_snapshot(rule_input):
        return advise("run `shardlift snapshot create {}`", cluster.name)
    if not working and any(repository.unsafe for repository in observation.repositories):
        return advise_repository_rotation(cluster.name)
    if not working and (
        failed := next(
            (repository for repository in observation.repositories if repository.has_failed_verification), None
        )
    ):
        return _advise_repair(rule_input, failed)
    if not working:
        return advise("register a working repository (`shardlift docs snapshots`), and take a snapshot")
    used = Counter(backup.repository for backup in observation.backups.values())
    repository = max(working, key=lambda repository: used[repository.name]).name
    take = format_snapshot_request(observation, repository, f"snapshot-{observation.at:%Y%m%d-%H%M%S}")
    return advise("take one with `{}`", take)
