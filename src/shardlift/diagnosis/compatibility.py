"""Compatibility checks between a release and a node's data and configuration. Performs no I/O."""

import re

from shardlift.diagnosis.evidence import InstalledPlugin, NodeEvidence
from shardlift.model import EngineKind, ObservedIndex, Version
from shardlift.planning.advice.host_commands import FIRST_MAJOR_WITH_JAVA_AGENT
from shardlift.planning.paths.versions import (
    find_index_incompatibility,
    find_index_version_problem,
    find_upgrade_problem,
)
from shardlift.releases.dates import list_known_releases
from shardlift.releases.engine_release import EngineRelease
from shardlift.releases.keystore_formats import can_read_keystore
from shardlift.releases.removed_settings import find_removed_setting_value

_FIRST_FLAT_LAYOUT = Version(8, 0, 0)
_FIRST_READ_ONLY_SUPPORT = EngineRelease(EngineKind.ELASTICSEARCH, Version(9, 0, 0))
# These releases accept an update of the setting, and then reject it at each start: elastic/elasticsearch#96075.
FATAL_INDEX_SETTING = "index.mapper.dynamic"
_FIRST_REJECTING, _FIRST_FIXED = Version(7, 12, 0), Version(7, 17, 22)
_AGENT_OPTION = re.compile(r"(?m)^[0-9:-]{0,9}-javaagent:agent/opensearch-agent\.jar")


def is_supported(release: EngineRelease) -> bool:
    """Return whether the version rules cover this release."""
    return find_upgrade_problem(release.engine, release.version, release.engine, release.version) is None


def find_version_problem(source: EngineRelease, target: EngineRelease) -> str | None:
    if not is_supported(target):
        return None
    return find_upgrade_problem(source.engine, source.version, target.engine, target.version)


def list_old_indices(node: NodeEvidence, release: EngineRelease) -> list[ObservedIndex]:
    """Return the node's indices that the release cannot open.

    Indices that are also incompatible with the release that last wrote the data are omitted. They must be dangling
    directories that are not part of the cluster state.
    """
    if not is_supported(release):
        return []
    image = release.image
    old = [index for index in node.indices if find_index_incompatibility(image, index)]
    if (written_by := node.written_by) is None or not is_supported(written_by):
        return old
    return [index for index in old if not find_index_incompatibility(written_by.image, index)]


def has_old_indices(node: NodeEvidence, release: EngineRelease) -> bool:
    """Return whether any index is too old for the release, including indices with no shard on this node."""
    if list_old_indices(node, release):
        return True
    # The commit does not tell whether its oldest index is read-only.
    if not is_supported(release) or release >= _FIRST_READ_ONLY_SUPPORT or release == node.written_by:
        return False
    oldest = (path.oldest_index for path in node.data_paths if path.oldest_index)
    return any(
        find_index_version_problem(release.engine, index.engine, index.version, release.version) for index in oldest
    )


def list_indices_with_fatal_setting(node: NodeEvidence) -> list[str]:
    """Return their names. An index that Elasticsearch 6 has created may have the setting."""
    return [
        index.name
        for index in node.indices
        if FATAL_INDEX_SETTING in index.settings and index.created_on and index.created_on >= Version(7, 0, 0)
    ]


def rejects_index_setting(node: NodeEvidence, release: EngineRelease) -> bool:
    """Return whether an index setting prevents the start. Only the log shows that of an index without a shard here."""
    is_affected = release.engine is EngineKind.ELASTICSEARCH and _FIRST_REJECTING <= release.version < _FIRST_FIXED
    is_logged = f"Setting {FATAL_INDEX_SETTING} was removed" in node.log_cause
    return is_affected and (is_logged or bool(list_indices_with_fatal_setting(node)))


def can_open_data(node: NodeEvidence, release: EngineRelease) -> bool:
    """Return whether the release can open the node's data.

    This is true only if compatibility is known and the vendor supports the upgrade.
    """
    written_by = node.written_by
    if written_by is None or release.engine is not written_by.engine or rejects_index_setting(node, release):
        return False
    if release == written_by:
        return True
    if release.version.major != written_by.version.major and not node.has_all_indices:
        return False
    return (
        is_supported(release) and not find_version_problem(written_by, release) and not has_old_indices(node, release)
    )


def list_compatible_releases(node: NodeEvidence) -> list[EngineRelease]:
    if (written_by := node.written_by) is None:
        return []
    known = {EngineRelease(written_by.engine, version) for version in list_known_releases(written_by.engine)}
    return sorted(
        release for release in {*known, written_by, node.installed} if release and can_open_data(node, release)
    )


def list_removed_settings(node: NodeEvidence, release: EngineRelease) -> list[str]:
    return [
        name
        for name, value in node.settings.items()
        if find_removed_setting_value(name, value, release.engine, release.version)
    ]


def list_plugins_to_replace(node: NodeEvidence, release: EngineRelease) -> list[InstalledPlugin]:
    return [plugin for plugin in node.plugins if not plugin.is_bundled and plugin.built_for != release.version]


def list_damaged_plugins(node: NodeEvidence) -> list[str]:
    return [plugin.name for plugin in node.plugins if plugin.built_for is None]


def needs_other_jvm_options(node: NodeEvidence, release: EngineRelease) -> bool:
    """Return whether the Java agent option in jvm.options must be added or removed for the release.

    OpenSearch 3 requires the agent, and older releases must not have it.
    """
    if release.engine is not EngineKind.OPENSEARCH or node.jvm_options is None:
        return False
    return bool(_AGENT_OPTION.search(node.jvm_options)) != (release.version.major >= FIRST_MAJOR_WITH_JAVA_AGENT)


def has_unreadable_keystore(node: NodeEvidence, release: EngineRelease) -> bool:
    return (
        node.keystore is not None and can_read_keystore(release.engine, release.version, node.keystore.format) is False
    )


def needs_legacy_layout(node: NodeEvidence, release: EngineRelease) -> bool:
    """Return whether the data must be moved back to `nodes/0` for this release.

    Elasticsearch 8 moves the data out of that directory even if it then fails to start, and older releases look only
    there.
    """
    is_before_8 = release.engine is EngineKind.ELASTICSEARCH and release.version < _FIRST_FLAT_LAYOUT
    return is_before_8 and any(path.has_flat_layout for path in node.data_paths)
