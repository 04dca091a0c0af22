"""The choice of the repository that receives a cluster's snapshots.

The engine disables a repository that a second cluster has written to, which ends the first one's backups. So Shardlift
chooses one only with evidence that it belongs to this cluster.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import advise
from shardlift.model import ADOPTED, SSH, Cluster, ObservedRepository
from shardlift.model.backups import REPOSITORY
from shardlift.model.cluster import COMPOSE, COMPOSE_SSH, HERE
from shardlift.model.snapshot import RepositoryWriter

REPAIR_STORAGE = (
    "repair its storage; if the engine has disabled the repository, unregister it, and then register it again"
)
_ADOPTED_DRIVERS = frozenset({ADOPTED, SSH, HERE, COMPOSE, COMPOSE_SSH})
_OWN = {RepositoryWriter.NOBODY, RepositoryWriter.THIS_CLUSTER}
_MAY_BE_OWN = _OWN | {RepositoryWriter.OTHER_TOOL}


@dataclass(frozen=True, slots=True)
class RepositoryChoice:
    """The chosen repository, or None. If it is None or cannot receive a backup, there is a `problem` and a `remedy`."""

    repository: ObservedRepository | None
    problem: str = ""
    remedy: str = ""


def find_explicit_repository(
    cluster: Cluster, repositories: Sequence[ObservedRepository], requested: str = ""
) -> ObservedRepository | None:
    """Return the repository that needs no evidence: the requested or stored one, or that of a provisioned cluster.

    A provisioned cluster gets its own with its first snapshot. A CSS client may store any `bucket`.
    """
    by_name = {repository.name: repository for repository in repositories}
    if cluster.driver in _ADOPTED_DRIVERS or not cluster.id:
        return by_name.get(requested or cluster.snapshots.bucket)
    by_name.setdefault(REPOSITORY, ObservedRepository(REPOSITORY))
    return by_name.get(requested) if requested else by_name.get(cluster.snapshots.bucket, by_name[REPOSITORY])


def choose_repository(
    cluster: Cluster, repositories: Sequence[ObservedRepository], requested: str = "", default: str = REPOSITORY
) -> RepositoryChoice:
    """Choose the repository for a new snapshot. `requested` overrides the stored choice, and `default` does not."""
    chosen = find_explicit_repository(cluster, repositories, requested)
    if chosen is None and requested:
        names = format_names([quote_name(repository.name) for repository in repositories])
        problem = f"no repository is named {quote_name(requested)}" + f"; the cluster has {names}" * bool(repositories)
        return RepositoryChoice(None, problem, _advise_choice(cluster, repositories))
    chosen = chosen or _find_own_repository(repositories, default)
    if chosen is None:
        return RepositoryChoice(None, _explain_missing_choice(repositories), _advise_choice(cluster, repositories))
    if not chosen.can_receive_backups:
        return RepositoryChoice(None, _describe_repository(chosen), _advise_choice(cluster, repositories))
    return RepositoryChoice(chosen, *_find_problem(cluster, chosen))


def _find_own_repository(repositories: Sequence[ObservedRepository], default: str) -> ObservedRepository | None:
    writable = [repository for repository in repositories if repository.can_receive_backups]
    named = [repository for repository in writable if repository.name == default]
    with_policy = [
        repository for repository in writable if repository.has_policy and not repository.is_for_some_indices
    ]
    only = [] if any(repository.is_for_some_indices for repository in writable) else writable
    for candidates, writers in ((named, _MAY_BE_OWN), (with_policy, _MAY_BE_OWN), (only, _OWN)):
        if len(candidates) == 1 and (candidates[0].writer in writers or candidates[0].is_broken):
            return candidates[0]
    return None


def _find_problem(cluster: Cluster, repository: ObservedRepository) -> tuple[str, str]:
    name = quote_name(repository.name)
    if repository.is_broken:
        return f"repository {name} cannot be read: {repository.problem}", REPAIR_STORAGE
    if repository.unsafe:
        problem = f"a new snapshot in repository {name} may reuse files from a rolled-back upgrade"
        return problem, advise_repository_rotation(cluster.name)
    if repository.verification and repository.verification.failure:
        problem = f"repository {name} failed verification: {repository.verification.failure}"
        return problem, advise_repository_repair(cluster.name)
    return "", ""


def _explain_missing_choice(repositories: Sequence[ObservedRepository]) -> str:
    if not repositories:
        return "no snapshot repository is registered"
    reasons = format_names([_describe_repository(repository) for repository in repositories])
    return f"no repository is clearly the cluster's own: {reasons}"


def _describe_repository(repository: ObservedRepository) -> str:
    if repository.is_remote_store:
        state = "belongs to the remote store"
    elif not repository.can_receive_backups:
        state = "is read-only" if repository.read_only else "is source-only"
    elif repository.is_for_some_indices:
        state = "is used by a policy that saves only some indices"
    elif repository.writer in _MAY_BE_OWN and repository.has_policy:
        state = "is used by a policy"
    else:
        state = {
            RepositoryWriter.UNKNOWN: "could not be read",
            RepositoryWriter.NOBODY: "is empty",
            RepositoryWriter.THIS_CLUSTER: "has snapshots of this cluster",
            RepositoryWriter.OTHER_CLUSTER: "has snapshots of another cluster",
            RepositoryWriter.OTHER_TOOL: "has snapshots of unknown origin",
        }[repository.writer]
    return f"{quote_name(repository.name)} {state}"


def _advise_choice(cluster: Cluster, repositories: Sequence[ObservedRepository]) -> str:
    """Advise registering a repository, after choosing an existing one if any may be the cluster's own."""
    registered = {repository.name for repository in repositories}
    names = (REPOSITORY, *(f"{REPOSITORY}-{number}" for number in range(2, len(registered) + 2)))
    name = next(name for name in names if name not in registered)
    # A relative location is below `path.repo`.
    body = {"type": "fs", "settings": {"location": f"{name}-{cluster.name}"}}
    register = advise(
        "register one with `{}`, after making sure that each node's path.repo is the same shared mount or volume, and "
        "not inside a container or in /tmp (`shardlift docs snapshots#repositories`){}",
        request("PUT _snapshot/{}", name, body=body),
        "" if name == REPOSITORY and cluster.snapshots.bucket not in registered else f", and add --repository {name}",
    )
    usable = (repository for repository in repositories if repository.can_receive_backups)
    if all(repository.writer is RepositoryWriter.OTHER_CLUSTER for repository in usable):
        return register
    return advise(
        "add --repository NAME for one that may hold all indices, and that no other cluster writes to "
        "(in CSS, `bucket`); or {}",
        register,
    )


def advise_repository_repair(cluster: str) -> str:
    """Return the remedy for a cluster whose own snapshot repository failed verification."""
    return advise(
        "give all nodes write access to the same storage; if snapshots were taken without it, register the repository "
        "at an empty location. Then verify it again with `shardlift snapshot create {}`",
        cluster,
    )


def advise_repository_rotation(cluster: str) -> str:
    """Return instructions for getting a restorable snapshot after a rollback."""
    return advise("run `shardlift snapshot rotate {}`, then take a new snapshot", cluster)


def advise_upgrade_role(cluster: Cluster) -> str:
    return advise("grant it the roles that `shardlift cluster role {} --upgrade` prints", cluster.engine)
