"""The rule about cluster settings that the target version does not recognize, and therefore archives."""

import re
from collections.abc import Iterator

from shardlift.messages.formatting import format_names, format_release
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise
from shardlift.model import ClusterSettings, EngineKind, Finding, Version
from shardlift.model.finding import Timing
from shardlift.planning.rules.leftovers import format_settings_removal
from shardlift.planning.rules.rule_input import RuleInput, blocks, warns
from shardlift.planning.rules.scope import RuleStage, rule
from shardlift.releases.removed_settings import RemovedSetting, find_removed_setting

ARCHIVED = "archived."
_SECRET = re.compile("password|passphrase|secret|token", re.IGNORECASE)


@rule(RuleStage.PLAN | RuleStage.NODE)
def no_archived_settings(rule_input: RuleInput) -> Iterator[Finding]:
    """The cluster has no `archived.` setting of unknown origin.

    A new version archives the cluster settings that it does not recognize, and then rejects every settings update.
    Shardlift removes the settings that its upgrade archives, and records their values in the task. The rule warns in
    advance about those that you set. It blocks if a setting is already archived, unless the target version is known to
    have removed it. It then only warns.
    """
    settings = rule_input.observation.settings
    target = format_release(rule_input.image.reference)
    dropped = find_dropped_settings(rule_input)
    if not dropped.keys() >= {*settings.archived_keys}:
        yield blocks(
            reason="the cluster has archived settings, and rejects every settings update until you remove them",
            evidence=format_names([f"{key}={settings.get_effective_value(key)}" for key in settings.archived_keys]),
            remedy=advise_removing_archived_settings(settings),
        )
    elif settings.archived_keys and rule_input.node is None and rule_input.cluster.id:
        yield warns(
            reason="the cluster has archived settings, and rejects every settings update until the task removes them",
            evidence=format_names(settings.archived_keys),
            remedy=advise_removing_archived_settings(settings),
        )
    if rule_input.node is not None:
        return
    if removable := [key for key, entry in dropped.items() if not entry.automatic and not key.startswith(ARCHIVED)]:
        yield warns(
            reason=f"{target} does not support these cluster settings"
            + (", so Shardlift will remove them and record their values" if rule_input.cluster.id else ""),
            evidence=_describe_settings(rule_input, removable),
            remedy=advise("before the upgrade, {}", format_settings_removal(settings, removable)),
            timing=Timing.INFORMATION if rule_input.cluster.id else Timing.BEFORE,
        )
    # Without an id, the cluster was checked by URL, and may be upgraded without Shardlift.
    if not rule_input.cluster.id and (others := [key for key in dropped if key not in removable]):
        yield warns(
            reason=f"{target} archives these cluster settings, and then rejects every settings update",
            evidence=_describe_settings(rule_input, others),
            remedy=advise(
                "Shardlift removes them; if you upgrade without it, send {} afterwards",
                format_archived_settings_removal(),
            ),
            timing=Timing.AFTERWARD,
        )


def find_dropped_settings(rule_input: RuleInput) -> dict[str, RemovedSetting]:
    """Return the cluster settings, archived or not, that the target version is known to have removed."""
    settings = rule_input.observation.settings
    target = rule_input.image
    return {
        key: entry
        for key in sorted({*settings.persistent, *settings.transient})
        if (entry := find_removed_setting(key.removeprefix(ARCHIVED), target.engine, target.version))
    }


def list_removable_settings(rule_input: RuleInput) -> tuple[str, ...]:
    """Return the cluster settings that an upgrade is allowed to delete if the engine has archived them."""
    settings = rule_input.observation.settings
    current = {key for key in {*settings.persistent, *settings.transient} if not key.startswith(ARCHIVED)}
    return tuple(sorted(current | {key.removeprefix(ARCHIVED) for key in find_dropped_settings(rule_input)}))


def describe_setting(key: str, value: str | None, engine: EngineKind, version: Version) -> str:
    """Return `key=value`, with the setting's new name if it has one. Passwords are masked."""
    entry = find_removed_setting(key, engine, version)
    successor = f" (after the upgrade, set it as {entry.rename_key(key)})" if entry and entry.new else ""
    return f"{key}={'***' if _SECRET.search(key.rpartition('.')[2]) else value}{successor}"


def _describe_settings(rule_input: RuleInput, keys: list[str]) -> str:
    settings = rule_input.observation.settings
    target = rule_input.image
    return format_names(
        [describe_setting(key, settings.get_effective_value(key), target.engine, target.version) for key in keys]
    )


def format_archived_settings_removal(layers: tuple[str, ...] = ("persistent", "transient")) -> str:
    """Return the request that removes all archived settings."""
    return request("PUT _cluster/settings", body={name: {f"{ARCHIVED}*": None} for name in layers})


def advise_removing_archived_settings(settings: ClusterSettings) -> str:
    """Return the remedy for a cluster that has archived settings."""
    layers = tuple(
        name
        for name in ("persistent", "transient")
        if not settings.get_layer(name).keys().isdisjoint(settings.archived_keys)
    )
    return advise("note their values (GET _cluster/settings), then {}", format_archived_settings_removal(layers))
