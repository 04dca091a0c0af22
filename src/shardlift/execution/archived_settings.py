"""Removes the cluster settings that an upgrade has archived, and records their values.

A new engine version renames each unrecognized cluster setting to `archived.NAME`. This happens when a node is elected
master with the cluster state from its own disk, or when a new master accepts its first settings update. From then on,
the cluster rejects every settings update.

Removing such settings before the upgrade is not enough, because Index State Management (ISM) recreates its settings.
"""

from collections.abc import Collection

import structlog

from shardlift.engine.protocol import Engine
from shardlift.model import ClusterSettings
from shardlift.planning.rules.archived_settings import ARCHIVED, describe_setting
from shardlift.releases.removed_settings import find_removed_setting
from shardlift.store.journal import Journal

_log = structlog.get_logger(__name__)


async def remove_archived_settings(
    journal: Journal, engine: Engine, settings: ClusterSettings, *, task_id: str, expected: Collection[str]
) -> bool:
    """Record and remove archived cluster settings, and return whether any were removed.

    The engine can only remove all archived settings at once. Nothing is removed unless the target version is known to
    have dropped support for every one of them.

    `expected` lists the cluster's settings from before the upgrade. If one of these is now archived, the target version
    has dropped it.
    """
    if not settings.archived_keys:
        return False
    newest = max(await engine.fetch_nodes() or await engine.fetch_all_nodes(), key=lambda node: node.release)
    names = (key.removeprefix(ARCHIVED) for key in settings.archived_keys)
    if not all(name in expected or find_removed_setting(name, newest.engine, newest.version) for name in names):
        return False
    for layer in ("persistent", "transient"):
        for key, value in settings.get_layer(layer).items():
            if key.startswith(ARCHIVED):
                described = describe_setting(key.removeprefix(ARCHIVED), value, newest.engine, newest.version)
                await journal.record_archived_setting(task_id, layer, key, described)
                _log.info("removing an archived cluster setting", task=task_id, setting=described)
    journal.lease.check()
    await engine.remove_archived_settings()
    return True
