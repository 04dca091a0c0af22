"""The rule about what the target version no longer supports in templates, indices and configuration files."""

from collections.abc import Iterable, Iterator, Mapping
from functools import partial

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, Finding, ObservedIndex, Readiness, Severity
from shardlift.model.finding import FindingTag, Prediction
from shardlift.planning.advice.remedy_requests import format_index_deletion, format_index_update
from shardlift.planning.paths.versions import find_index_incompatibility
from shardlift.planning.reindex.definitions import is_copied_on_rebuild
from shardlift.planning.rules.rule_input import RuleInput, blocks, warns
from shardlift.planning.rules.scope import UPGRADES, RuleStage, has_readiness_data, rule
from shardlift.planning.rules.templates import can_drop_from_template, check_templates
from shardlift.releases.removed_settings import RemovedSetting, find_removed_setting

_ARCHIVED = "archived."
_OPENSEARCH_2 = 2
_METADATA = "/_cluster/state/metadata"


@rule(RuleStage.PLAN, kinds=UPGRADES, verified_if=has_readiness_data, ignorable="a setting or mapping in a template")
def no_removed_settings(rule_input: RuleInput) -> Iterator[Finding]:
    """The target version supports all settings in templates, indices, and files that Shardlift does not translate.

    The rule blocks for one of your templates, because the engine would reject its next index, often days later. That
    includes its mappings and analyzers, such as the date format `dateOptionalTime` on Elasticsearch 8. The finding has
    the request that stores the corrected template. Managed templates, and those only for names that start with a dot,
    are skipped.

    It also blocks for an index when upgrading to OpenSearch, because upgraded nodes reject its shards, and only a
    full-cluster restart archives the setting. It blocks if Shardlift would have to remove a line that protects the
    node. Otherwise it warns, because a file can only be changed together with the version.
    """
    readiness = rule_input.observation.readiness
    if readiness is None:
        return
    if readiness.template_definitions is None:
        yield warns(
            reason="Shardlift cannot verify that the target version accepts the mappings in the templates",
            evidence=readiness.read_errors.get(_METADATA, ""),
            remedy="check again",
        )
    yield from check_templates(rule_input, readiness.template_definitions or ())
    yield from _check_template_settings(rule_input, readiness)
    indices = _group_by_setting(
        (index.name, _get_retained_settings(rule_input, index)) for index in rule_input.observation.indices
    )
    yield from _check_archived_settings(rule_input, indices)
    # Elasticsearch tolerates such settings on old indices. Its deprecation API reports them, and those in files too.
    if rule_input.image.engine is EngineKind.OPENSEARCH:
        yield from _check_index_settings(rule_input, indices)
    yield from _check_node_settings(rule_input, readiness)


def _check_template_settings(rule_input: RuleInput, readiness: Readiness) -> Iterator[Finding]:
    """Report the settings that `check_templates` leaves to the operator, or all if it has no definitions."""
    definitions = readiness.template_definitions or ()
    managed = {template.path for template in definitions if template.is_managed}
    templates = _group_by_setting(
        (template.path, _list_keys_and_pairs(template.settings))
        for template in readiness.templates
        if template.path not in managed
    )
    for key, paths, removed in _iter_removed_settings(rule_input, templates):
        if definitions and can_drop_from_template(removed):
            continue
        report = warns if removed.usual else partial(blocks, prediction=Prediction.FAILED_REQUESTS)
        yield report(
            reason=f"{rule_input.image.reference} cannot create indices from templates with an unsupported setting",
            evidence=f"{key} is in {format_names(paths)}",
            remedy=f"{request('GET {}/{}', *paths[0].split('/', 1))}, and store the returned template again without "
            f"the setting{_describe_replacement(key, removed)}",
        )


def _get_retained_settings(rule_input: RuleInput, index: ObservedIndex) -> Iterable[str]:
    """Return the settings that the index will still have on the target version.

    An index that is too old must be rebuilt first, which drops some of its settings.
    """
    return (
        filter(is_copied_on_rebuild, index.settings)
        if find_index_incompatibility(rule_input.image, index)
        else index.settings
    )


def _list_keys_and_pairs(settings: Mapping[str, str]) -> list[str]:
    return [*settings, *(f"{key}: {value}" for key, value in settings.items())]


def _group_by_setting(objects: Iterable[tuple[str, Iterable[str]]]) -> dict[str, list[str]]:
    """Map each setting to the names of the objects that use it.

    This lets callers check each setting once, which is faster because there are far fewer distinct settings than
    indices.
    """
    users: dict[str, list[str]] = {}
    for name, settings in objects:
        for key in settings:
            users.setdefault(key, []).append(name)
    return users


def _iter_removed_settings(
    rule_input: RuleInput, users: Mapping[str, list[str]]
) -> Iterator[tuple[str, list[str], RemovedSetting]]:
    """Yield the settings that the oldest node supports and the target version does not."""
    oldest = rule_input.observation.oldest_node
    removed_by_key = {
        key: removed
        for key in users
        if (removed := find_removed_setting(key, rule_input.image.engine, rule_input.image.version)) is not None
        and find_removed_setting(key, oldest.engine, oldest.version) is None
    }
    with_value = {key.partition(": ")[0] for key in removed_by_key if ": " in key}
    for key in sorted(removed_by_key.keys() - with_value):
        yield key, users[key], removed_by_key[key]


def _describe_replacement(key: str, removed: RemovedSetting) -> str:
    if removed.new is not None:
        return f"; its new name is {removed.rename_key(key)}"
    return "" if removed.alternative is None else f"; {removed.alternative}"


def _advise_static_setting_removal(rule_input: RuleInput, names: list[str], key: str) -> str:
    """Return the requests that remove a static setting, which requires closing the index.

    Indices are closed one at a time, so that only one is unavailable.
    """
    index = next(index for index in rule_input.observation.indices if index.name == names[0])
    remove = format_index_update([index.name], {key: None})
    others = "; then repeat this for the other indices" if len(names) > 1 else ""
    if index.closed:
        return remove + others
    return advise(
        "{}, {}, {}; the index rejects searches and writes while it is closed{}",
        request("POST {}/_close", index.name),
        remove,
        request("POST {}/_open", index.name),
        others,
    )


def _check_archived_settings(rule_input: RuleInput, indices: Mapping[str, list[str]]) -> Iterator[Finding]:
    # OpenSearch's `MetadataUpdateSettingsService` treats archived settings as static.
    static = any(
        node.engine is EngineKind.OPENSEARCH and node.version.major >= _OPENSEARCH_2
        for node in rule_input.observation.nodes
    )
    for key in sorted(indices):
        if key.startswith(_ARCHIVED):
            names = indices[key]
            every = f"{_ARCHIVED}*"
            yield warns(
                format_names(names),
                reason="an earlier upgrade archived a setting of these indices",
                evidence=key,
                remedy=_advise_static_setting_removal(rule_input, names, every)
                if static
                else format_index_update(names, {every: None}),
            )


def _check_index_settings(rule_input: RuleInput, indices: Mapping[str, list[str]]) -> Iterator[Finding]:
    removals = list(_iter_removed_settings(rule_input, indices))
    reported: set[tuple[str, ...]] = set()
    for key, names, removed in removals:
        if removed.consequence is not None:
            # One new index resolves all settings that cause the same problem.
            alike = tuple(
                setting
                for setting, users, entry in removals
                if (users, entry.consequence) == (names, removed.consequence)
            )
            if alike in reported:
                continue
            reported.add(alike)
            yield blocks(
                format_names(names),
                reason=f"the target version does not support a setting of these indices: {removed.consequence}",
                evidence=", ".join(alike),
                remedy=advise(
                    "create a new index without the setting{}. Copy the documents, and switch the clients to the new "
                    "index. Only then {}",
                    _describe_replacement(key, removed),
                    format_index_deletion(names[0]),
                ),
            )
        else:
            yield blocks(
                format_names(names),
                reason="these indices have an unsupported setting, so upgraded nodes reject their shards",
                evidence=key,
                remedy=_advise_static_setting_removal(rule_input, names, key),
            )


def _check_node_settings(rule_input: RuleInput, readiness: Readiness) -> Iterator[Finding]:
    """Yield findings about removed settings in the nodes' configuration files.

    A node also reports settings that it added itself. These are skipped, because they are not in its files.
    """
    file = f"{rule_input.image.engine}.yml"
    translated = rule_input.can_translate_config
    files = _group_by_setting((host.node, _list_keys_and_pairs(host.settings)) for host in readiness.hosts)
    plugins = {node.name: {plugin.name for plugin in node.plugins} for node in rule_input.observation.nodes}
    for key, listing, removed in _iter_removed_settings(rule_input, files):
        nodes = [name for name in listing if removed.added_by not in plugins.get(name, ())]
        stops = removed.decide and translated
        # Where Shardlift edits the file, it reads the file itself, and the rehearsal reports each change.
        if removed.automatic or not nodes or not (stops or (not translated and readiness.deprecations is None)):
            continue
        if stops:
            remedy = str(removed.alternative)
        elif removed.new is not None:
            remedy = f"rename it to {removed.rename_key(key)} in {file} before you start the new version"
        else:
            remedy = f"remove it from {file} before you start the new version{_describe_replacement(key, removed)}"
        yield (blocks if stops else warns)(
            format_names(nodes),
            reason=f"these nodes have a setting that prevents {rule_input.image.reference} from starting",
            evidence=f"{key}: {removed.reason}" if removed.new is None else key,
            remedy=remedy,
            tag=FindingTag.NODE_WOULD_NOT_START,
        )


def has_blocking_node_setting(rule_input: RuleInput) -> bool:
    readiness = rule_input.observation.readiness
    findings = _check_node_settings(rule_input, readiness) if readiness else ()
    return any(finding.severity is Severity.BLOCK for finding in findings)
