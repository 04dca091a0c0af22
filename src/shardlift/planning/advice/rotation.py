"""Messages about snapshot repositories that could not be rotated after a rollback."""

from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import Remedy, advise
from shardlift.model.abandoned_history import AbandonedHistory, UnrotatedRepository


def describe_unrotated(repository: UnrotatedRepository) -> str:
    if not repository.name:
        return f"Shardlift cannot check the snapshot repositories: {repository.reason}"
    effect = "it is read-only now" if repository.is_locked else "new snapshots in it may restore discarded data"
    return f"repository {quote_name(repository.name)} cannot be rotated, and {effect}: {repository.reason}"


def advise_unrotated(cluster: str, history: AbandonedHistory) -> Remedy:
    return advise(
        "fix the cause, or move your backups to a path that ends in {} (`shardlift docs backups#after-a-rollback`); "
        "then run `shardlift snapshot rotate {}`",
        history.directory,
        cluster,
    )
