"""The rule that a cluster can be restored from its snapshots."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta

from shardlift.model import Finding
from shardlift.planning.rules.rule_input import RuleInput, blocks, warns
from shardlift.printed import command
from shardlift.readable import some

_BACKUP_AGE_MAX = timedelta(days=2)


def indices_backed_up(rule_input: RuleInput) -> Iterator[Finding]:
    """With `--backup-check`: every index is in a successful snapshot, including closed and system indices.

    The rule reads the ten newest snapshots of each repository. It warns if the newest snapshot of an index is older
    than two days or lacks shards.
    """
    if not rule_input.backup_check:
        return
    name = rule_input.cluster.name if rule_input.cluster.id else None  # the engine's own name is none of ours
    take = f"run `{command('shardlift snapshot create {}', name)}`" if name else "take a snapshot with your own tool"
    held, backups = rule_input.seen.snapshotted, rule_input.seen.backups
    missing = sorted(index.name for index in rule_input.seen.indices if held is None or index.name not in held)
    if missing:
        partial = backups.get(missing[0])
        found = (
            f"{len(held or ())} indices are in one"
            if partial is None
            else f"{partial.snapshot} has only a part of {missing[0]}"
        )
        yield blocks(
            some(missing),
            reason=f"{len(missing)} indices are in no successful snapshot",
            evidence="GET _snapshot/<repository>/_all did not answer" if held is None else found,
            remedy=f"{take}, or send indices_backup_check false",
        )
    stale = {
        name: f"{name}: {one.snapshot}, ended {one.ended_at:%Y-%m-%d %H:%M} UTC, {one.failed_shards} shards failed"
        for name, one in sorted(backups.items())
        if one.ended_at is not None and (rule_input.seen.at - one.ended_at > _BACKUP_AGE_MAX or one.failed_shards)
    }
    if stale:
        yield warns(
            some(list(stale)),
            reason=f"the newest snapshot of {len(stale)} indices is old or lacks shards",
            evidence=some(list(stale.values())),
            remedy=take,
        )
