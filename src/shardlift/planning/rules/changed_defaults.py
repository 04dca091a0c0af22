"""The rule about settings whose default changes in the target version."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace

from shardlift.messages.formatting import format_names, format_release, pluralize
from shardlift.model import Finding, Observation, ObservedIndex, Readiness
from shardlift.planning.advice.changed_defaults import advise_keeping_defaults
from shardlift.planning.advice.remote_defaults import find_unset_remote_settings
from shardlift.planning.paths.versions import find_upgrade_problem
from shardlift.planning.rules.rule_input import RuleInput, warns
from shardlift.planning.rules.scope import UPGRADES, RuleStage, rule
from shardlift.releases.changed_defaults import (
    ReviewedDefault,
    SettingPlace,
    load_last_reviewed_versions,
    load_reviewed_defaults,
)

_CONDITIONS: Mapping[str, Callable[[Observation], bool]] = {
    "one_data_node": lambda observation: sum(node.is_data_node for node in observation.nodes) == 1,
    "several_data_nodes": lambda observation: sum(node.is_data_node for node in observation.nodes) > 1,
    "awareness": lambda observation: bool(
        observation.settings.get_effective_value("cluster.routing.allocation.awareness.attributes")
    ),
    "searchable_snapshots": lambda observation: any(index.is_searchable_snapshot for index in observation.indices),
}


def _can_compare_defaults(rule_input: RuleInput) -> bool:
    """Return whether the nodes were asked for their settings, and can be upgraded directly to the target."""
    observation, target = rule_input.observation, rule_input.image
    if observation.readiness is None or not (observation.readiness.hosts or observation.readiness.unknown_settings):
        return False
    oldest = observation.oldest_node
    return find_upgrade_problem(oldest.engine, oldest.version, target.engine, target.version) is None


def _is_target_reviewed(rule_input: RuleInput) -> bool:
    return rule_input.image.version <= load_last_reviewed_versions()[rule_input.image.engine]


@rule(RuleStage.PLAN, kinds=UPGRADES, only_if=_can_compare_defaults, verified_if=_is_target_reviewed)
def defaults_unchanged(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns about changed defaults that an application or operator will notice, unless the cluster sets the setting.

    The finding gives the effect of each change, and how to keep the old behavior where the target version allows it.
    It covers the engine's core settings. `shardlift compare` also lists minor changes, and those of plugins.
    """
    observation, target = rule_input.observation, rule_input.image
    oldest = observation.oldest_node
    changes = {
        change: entry
        for entry in load_reviewed_defaults()
        if (change := entry.find_change((oldest.engine, oldest.version), (target.engine, target.version)))
        and is_affected(observation, entry, clears_transient=rule_input.downtime)
    }
    if changes:
        advice = advise_keeping_defaults(list(changes.values()), observation, target)
        warning = warns(
            reason=f"{format_release(target.reference)} changes {pluralize(len(changes), 'default')} "
            "that this cluster does not override",
            evidence="; ".join((f"the defaults of {oldest.version} and {target.version}", *_iter_gaps(rule_input))),
            details=tuple(change.description for change in changes),
            remedy=advice.remedy,
            timing=advice.timing,
            afterward=advice.afterward,
        )
        yield replace(warning, remedy_version=advice.version)


def _iter_gaps(rule_input: RuleInput) -> Iterator[str]:
    readiness = rule_input.observation.readiness
    if readiness is not None and readiness.unknown_settings:
        node_names = format_names(sorted(readiness.unknown_settings))
        yield f"the node settings of {node_names} are unknown, and may override them"
    if not _is_target_reviewed(rule_input):
        yield f"changes after {load_last_reviewed_versions()[rule_input.image.engine]} are unknown"


def is_affected(observation: Observation, entry: ReviewedDefault, *, clears_transient: bool = False) -> bool:
    """Return whether the cluster uses the default, and can notice its change."""
    if entry.only_if is not None and not _CONDITIONS[entry.only_if](observation):
        return False
    if entry.place is SettingPlace.REMOTE:
        return bool(find_unset_remote_settings(observation, entry))
    if entry.place is SettingPlace.TEMPLATE:
        # The engine stores such a default in each new index, so only a different value proves that someone chose it.
        return any(
            index.settings.get(entry.setting, entry.old) == entry.old for index in _iter_user_indices(observation)
        )
    names = filter(None, (entry.setting, entry.overridden_by))
    return all(uses_default(observation, name, clears_transient=clears_transient) for name in names)


def uses_default(observation: Observation, setting: str, *, clears_transient: bool = False) -> bool:
    """Return whether any node, or any index of the application, may lack an explicit value for the setting.

    `clears_transient`: ignore the transient settings, as after a full-cluster restart.
    """
    if setting.startswith("index."):
        return any(setting not in index.settings for index in _iter_user_indices(observation))
    if setting in observation.settings.persistent or (
        setting in observation.settings.transient and not clears_transient
    ):
        return False
    configured = {host.node for host in (observation.readiness or Readiness()).hosts if setting in host.settings}
    return any(node.name not in configured for node in observation.nodes)


def _iter_user_indices(observation: Observation) -> Iterator[ObservedIndex]:
    return (index for index in observation.indices if not index.name.removeprefix(".ds-").startswith("."))
