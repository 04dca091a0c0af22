"""The rule about cluster settings that the target version does not recognize, and therefore archives."""

from __future__ import annotations

import re
from collections.abc import Iterator

from shardlift.model import ClusterSettings, EngineKind, Finding, Version
from shardlift.planning.rules.leftovers import removal
from shardlift.planning.rules.rule_input import RuleInput, blocks, warns
from shardlift.planning.rules.scope import RuleStage, rule
from shardlift.releases.removed_settings import RemovedSetting, removed_in
from shardlift.text.printed import request
from shardlift.text.readable import release_name, some
from shardlift.text.remedy import advise

ARCHIVED = "archived."
_SECRET = re.compile("password|passphrase|secret|token", re.IGNORECASE)


@rule(RuleStage.PLAN | RuleStage.NODE)
def no_archived_settings(rule_input: RuleInput) -> Iterator[Finding]:
    """The cluster has no `archived.` setting of unknown origin.

    A new version archives the cluster settings that it does not recognize, and then rejects every settings update.
    Shardlift removes the settings that its upgrade archives, and records their values in the task. The rule warns in
    advance about those that you set. It blocks if a setting is already archived, unless the target version is known to
    have removed it.
    """
    settings, target = rule_input.seen.settings, release_name(rule_input.image.reference)
    dropped = dropped_settings(rule_input)
    if not dropped.keys() >= {*settings.archived}:
        yield blocks(
            reason="the cluster has archived settings, and rejects every settings update until you remove them",
            evidence=some([f"{key}={settings.effective(key)}" for key in settings.archived]),
            remedy=archived_removal(settings),
        )
    if rule_input.node is not None:
        return
    if own := [key for key, entry in dropped.items() if not entry.automatic and not key.startswith(ARCHIVED)]:
        yield warns(
            reason=f"{target} does not support these cluster settings"
            + (", so Shardlift will remove them and record their values" if rule_input.cluster.id else ""),
            evidence=_describe_all(rule_input, own),
            remedy=advise("before the upgrade, {}", removal(settings, own)),
        )
    # Without an id, the cluster was checked by URL, and may be upgraded without Shardlift.
    if not rule_input.cluster.id and (others := [key for key in dropped if key not in own]):
        yield warns(
            reason=f"{target} archives these cluster settings, and then rejects every settings update",
            evidence=_describe_all(rule_input, others),
            remedy=advise(
                "Shardlift removes them; if you upgrade without it, send {} afterwards", remove_all_archived()
            ),
        )


def dropped_settings(rule_input: RuleInput) -> dict[str, RemovedSetting]:
    """Return the cluster settings, archived or not, that the target version is known to have removed."""
    settings, target = rule_input.seen.settings, rule_input.image
    return {
        key: entry
        for key in sorted({*settings.persistent, *settings.transient})
        if (entry := removed_in(key.removeprefix(ARCHIVED), target.engine, target.version))
    }


def removable_settings(rule_input: RuleInput) -> tuple[str, ...]:
    """Return the settings whose archived form an upgrade may remove."""
    settings = rule_input.seen.settings
    current = {key for key in {*settings.persistent, *settings.transient} if not key.startswith(ARCHIVED)}
    return tuple(sorted(current | {key.removeprefix(ARCHIVED) for key in dropped_settings(rule_input)}))


def describe_setting(key: str, value: str | None, engine: EngineKind, version: Version) -> str:
    """Return `key=value`, with the setting's new name if it has one. Passwords are masked."""
    entry = removed_in(key, engine, version)
    successor = f" (after the upgrade, set it as {entry.renamed(key)})" if entry and entry.new else ""
    return f"{key}={'***' if _SECRET.search(key.rpartition('.')[2]) else value}{successor}"


def _describe_all(rule_input: RuleInput, keys: list[str]) -> str:
    settings, target = rule_input.seen.settings, rule_input.image
    return some([describe_setting(key, settings.effective(key), target.engine, target.version) for key in keys])


def remove_all_archived(layers: tuple[str, ...] = ("persistent", "transient")) -> str:
    """Return the request that removes all archived settings."""
    return request("PUT _cluster/settings", body={name: {f"{ARCHIVED}*": None} for name in layers})


def archived_removal(settings: ClusterSettings) -> str:
    """Return the remedy for a cluster that has archived settings."""
    layers = tuple(
        name for name in ("persistent", "transient") if not settings.layer(name).keys().isdisjoint(settings.archived)
    )
    return advise("note their values (GET _cluster/settings), then {}", remove_all_archived(layers))
