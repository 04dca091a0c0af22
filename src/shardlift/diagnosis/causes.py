"""Detection of the causes of a node's startup failure, based on its files and log. Performs no I/O."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from enum import StrEnum

from shardlift.diagnosis.compatibility import (
    FATAL_INDEX_SETTING,
    find_version_problem,
    has_old_indices,
    has_unreadable_keystore,
    list_damaged_plugins,
    list_indices_with_fatal_setting,
    list_old_indices,
    list_removed_settings,
    needs_legacy_layout,
    needs_other_jvm_options,
    rejects_index_setting,
)
from shardlift.diagnosis.evidence import NodeEvidence
from shardlift.diagnosis.progress import (
    has_unfinished_installation,
    has_untried_repair,
    list_lost_plugins,
    list_unrestored_keystores,
)
from shardlift.messages.destructive_advice import strip_warnings
from shardlift.messages.formatting import format_names
from shardlift.releases.engine_release import EngineRelease


class CauseKind(StrEnum):
    """A reason why a node does not start."""

    NEWER_DATA = "newer_data"
    SKIPPED_VERSION = "skipped_version"
    OLD_INDEX = "old_index"
    REJECTED_METADATA = "rejected_metadata"
    CORRUPT_METADATA = "corrupt_metadata"
    REMOVED_SETTING = "removed_setting"
    REJECTED_SETTING = "rejected_setting"
    OUTDATED_PLUGIN = "outdated_plugin"
    DAMAGED_PLUGIN = "damaged_plugin"
    JVM_OPTIONS = "jvm_options"
    NEWER_KEYSTORE = "newer_keystore"
    NEWER_LAYOUT = "newer_layout"
    INVALID_SETTINGS_FILE = "invalid_settings_file"
    FOREIGN_FILE = "foreign_file"
    UNTRIED_VERSION = "untried_version"
    BROKEN_PACKAGE = "broken_package"
    MIXED_VERSIONS = "mixed_versions"
    MASKED_UNIT = "masked_unit"
    UNIT = "unit"
    PERMISSIONS = "permissions"
    LOCKED_DATA = "locked_data"
    MISSING_ROLE = "missing_role"
    EXPIRED_CERTIFICATE = "expired_certificate"
    HOST_RESOURCE = "host_resource"
    UNFINISHED_RECOVERY = "unfinished_recovery"
    REFUSED_JOIN = "refused_join"
    UNRECOGNIZED = "unrecognized"


@dataclass(frozen=True, slots=True)
class StartProblem:
    """A problem that prevents a node from starting.

    `is_in_files` is false if the problem appears only in the log. It may then have been fixed since it was logged.
    """

    kind: CauseKind
    description: str
    is_in_files: bool = True


UNCONVERTED_KEYSTORE = "the keystore must be created or upgraded, which only root can do"
_MISSING_ROLE = "the node has index data, but no data role"
_DENIED_CONFIG = re.compile(r"/(?:(?:elastic|open)search\.(?:keystore|yml)|jvm\.options)(?![\w./])")
# The first match wins.
_LOG_PATTERNS = (
    (CauseKind.UNIT, re.compile(r"^systemd|^the unit's"), "systemd cannot start the unit"),
    (
        CauseKind.MISSING_ROLE,
        re.compile(r"but has (?:shard data|index metadata)"),
        _MISSING_ROLE,
    ),
    (
        CauseKind.EXPIRED_CERTIFICATE,
        re.compile(r"Certificate(?:Expired|NotYetValid)Exception"),
        "a certificate has expired, or is not valid yet",
    ),
    (
        CauseKind.HOST_RESOURCE,
        re.compile(r"Address already in use|Cannot assign requested address|No space left|Read-only file system"),
        "an address or disk of the host is unavailable",
    ),
    (
        CauseKind.HOST_RESOURCE,
        re.compile(r"(?i)temporary (?:file )?directory|create temporary file|failed to map segment"),
        "the engine cannot use its temporary directory",
    ),
    (
        CauseKind.HOST_RESOURCE,
        re.compile(r"max (?:file descriptors|number of threads|file size) \[|vm\.max_map_count \["),
        "a resource limit of the host is too low",
    ),
    # The JVM's working directory depends on the release.
    (CauseKind.JVM_OPTIONS, re.compile(r"Error opening log file '[^/]"), "the JVM's log file has a relative path"),
    (CauseKind.PERMISSIONS, re.compile(r"unable to create temporary keystore"), UNCONVERTED_KEYSTORE),
    (CauseKind.PERMISSIONS, re.compile(r"AccessDenied|Permission denied"), "the engine cannot access a file"),
    (CauseKind.HOST_RESOURCE, re.compile(r"Error opening log file"), "the JVM cannot create its log file"),
    (CauseKind.NEWER_KEYSTORE, re.compile(r"TooNew.{0,300}\.keystore"), "a newer version has converted the keystore"),
    (
        CauseKind.NEWER_DATA,
        re.compile(r"cannot downgrade|TooNew|VersionMajor is in the future|Could not load codec"),
        "a newer version wrote the data",
    ),
    (
        CauseKind.SKIPPED_VERSION,
        re.compile(r"cannot upgrade a node|only supported from version"),
        "a version was skipped",
    ),
    (
        CauseKind.OLD_INDEX,
        re.compile(r"(?:minimum|current) compatib(?:le|ility) version|metadata for indices|TooOld"),
        "an index is too old",
    ),
    (
        CauseKind.OUTDATED_PLUGIN,
        re.compile(r"Plugin \[.{0,200} was built for"),
        "a plugin was built for a different version",
    ),
    (
        CauseKind.OUTDATED_PLUGIN,
        re.compile(r"(?:Method|NoSuchField)Error"),
        "a plugin's code does not match the engine",
    ),
    (
        CauseKind.OUTDATED_PLUGIN,
        re.compile(r"jar hell"),
        "a plugin, or a file left by another version, duplicates a Java class",
    ),
    (CauseKind.FOREIGN_FILE, re.compile(r"during data folder upgrade"), "the engine rejects a file in its data path"),
    (
        CauseKind.JVM_OPTIONS,
        re.compile(r"Unrecognized (?:VM )?option|Invalid -X|Security Manager|javaagent|agent library"),
        "the JVM rejects its options",
    ),
    (
        CauseKind.REJECTED_METADATA,
        re.compile(r"(?i)mapping|mapper|template"),
        "the engine rejects a mapping or a template",
    ),
    (
        CauseKind.REJECTED_SETTING,
        re.compile(r"unknown (?:secure )?setting|for setting \["),
        "the engine rejects a setting",
    ),
    (
        CauseKind.LOCKED_DATA,
        re.compile(r"failed to obtain node lock|Lock held by"),
        "the engine cannot lock its data path",
    ),
    (CauseKind.CORRUPT_METADATA, re.compile(r"Corrupt(?:Index|State)Exception"), "the node's metadata is corrupt"),
)
# The file evidence that accounts for each kind of log message, in addition to that of the same kind.
_EXPLAINED_BY = {
    CauseKind.REJECTED_SETTING: CauseKind.REMOVED_SETTING,
    CauseKind.LOCKED_DATA: CauseKind.NEWER_LAYOUT,
    CauseKind.UNIT: CauseKind.MASKED_UNIT,
}
# These rest on a single word in the log, or on none.
_GUESSES = frozenset({CauseKind.REJECTED_METADATA, CauseKind.UNRECOGNIZED})
# If the files show one of these, the engine fails before it reads a mapping.
_CERTAIN_FAILURES = frozenset(
    {
        CauseKind.INVALID_SETTINGS_FILE,
        CauseKind.PERMISSIONS,
        CauseKind.NEWER_KEYSTORE,
        CauseKind.NEWER_LAYOUT,
        CauseKind.JVM_OPTIONS,
        CauseKind.OUTDATED_PLUGIN,
        CauseKind.DAMAGED_PLUGIN,
        CauseKind.REMOVED_SETTING,
        CauseKind.MISSING_ROLE,
        CauseKind.REJECTED_METADATA,
    }
)
# On data that is too old or too new, the engines can report a corrupt file, a lock or an internal error instead.
_VERSION_CAUSES = frozenset({CauseKind.NEWER_DATA, CauseKind.SKIPPED_VERSION, CauseKind.OLD_INDEX})
_REPAIRED_BY_EDITS = frozenset({CauseKind.REJECTED_SETTING, CauseKind.OUTDATED_PLUGIN, CauseKind.JVM_OPTIONS})
_VERSION_INDEPENDENT = frozenset({CauseKind.MISSING_ROLE, CauseKind.EXPIRED_CERTIFICATE, CauseKind.HOST_RESOURCE})


def find_causes(node: NodeEvidence) -> tuple[StartProblem, ...]:
    """Return the problems that prevent the node from starting.

    Problems found in the node's files come first. The error in its log is appended unless one of them already explains
    it, or outranks what would be only a guess.
    """
    causes = [*(_check_release(node, node.installed) if node.installed else ()), *_check_host(node)]
    causes += _check_earlier_steps(node, node.installed) if node.installed else ()
    kinds = {cause.kind for cause in causes}
    logged = classify_log_cause(node)
    if logged and logged.kind in _VERSION_CAUSES and node.has_no_data:  # the engine assumes an ancient release
        return tuple(causes)
    if logged is None or kinds & {logged.kind, _EXPLAINED_BY.get(logged.kind)}:
        return tuple(causes)
    if node.mixed_versions and logged.kind in {CauseKind.OUTDATED_PLUGIN, *_GUESSES}:  # any class can be the wrong one
        return tuple(causes)
    if logged.kind in _GUESSES and kinds & _CERTAIN_FAILURES:
        return tuple(causes)
    if affects_every_version(node, logged) or not kinds & _VERSION_CAUSES:
        causes.append(logged)
    return tuple(causes)


def affects_every_version(node: NodeEvidence, cause: StartProblem) -> bool:
    """Return whether a different release would fail for the same cause."""
    if cause.kind is CauseKind.UNIT:
        return node.log_cause.startswith("systemd timed out")
    if cause.kind is CauseKind.PERMISSIONS:  # only a newer release needs to rewrite the keystore
        return ".keystore.tmp" not in node.log_cause
    return cause.kind in _VERSION_INDEPENDENT


def has_corrected_permissions(node: NodeEvidence) -> bool:
    """Return whether steps have run since the start, and the configuration file that it was denied is now readable.

    Without such steps, the file may be readable only outside the unit's sandbox.
    """
    times = (time_s for files in node.traces.backups.values() for time_s in files.values())
    has_run_steps = max(times, default=0) > (node.started_at_s or 0)
    was_denied = "AccessDenied" in node.log_cause and bool(_DENIED_CONFIG.search(node.log_cause))
    return was_denied and has_run_steps and node.is_config_known and not node.unreadable_files


def classify_log_cause(node: NodeEvidence) -> StartProblem | None:
    """Classify the startup error in the node's log.

    Return None if there is no error, or if an installation or a repair since that start makes it irrelevant.
    """
    if node.is_refused:
        return StartProblem(CauseKind.REFUSED_JOIN, "the cluster refuses its version", is_in_files=False)
    # During an upgrade, a corrected cause still shows that the new release is not at fault.
    if not node.log_cause or (has_corrected_permissions(node) and node.installed == node.written_by):
        return None
    cause = _match_log_patterns(strip_warnings(node.log_cause))
    if cause.kind is CauseKind.OUTDATED_PLUGIN and node.is_config_known and not node.plugin_names:
        cause = replace(cause, description="a library does not match the engine")
    is_replaced = node.is_untried and not affects_every_version(node, cause)
    return None if is_replaced or (cause.kind in _REPAIRED_BY_EDITS and has_untried_repair(node)) else cause


def _match_log_patterns(error: str) -> StartProblem:
    """Classify the earliest error. Later ones are only its symptoms."""
    earliest = error.partition("; followed by: ")[0]
    for kind, pattern, description in _LOG_PATTERNS:
        if pattern.search(earliest):
            return StartProblem(kind, description, is_in_files=False)
    return StartProblem(CauseKind.UNRECOGNIZED, "Shardlift does not recognize the logged error", is_in_files=False)


def _check_release(node: NodeEvidence, installed: EngineRelease) -> Iterator[StartProblem]:
    written_by = node.written_by
    if written_by is not None and installed < written_by and not node.is_upper_bound:
        yield StartProblem(CauseKind.NEWER_DATA, f"{installed} cannot open data that {written_by} has written")
        return  # nothing else about this release matters
    if written_by is not None and written_by < installed and find_version_problem(written_by, installed):
        yield StartProblem(CauseKind.SKIPPED_VERSION, f"there is no direct upgrade from {written_by} to {installed}")
    if has_old_indices(node, installed):
        names = format_names([index.name for index in list_old_indices(node, installed)]) or "one on another node"
        yield StartProblem(CauseKind.OLD_INDEX, f"these indices are too old for {installed}: {names}")
    if rejects_index_setting(node, installed):
        names = format_names(list_indices_with_fatal_setting(node)) or "one on another node"
        description = f"{installed} rejects {FATAL_INDEX_SETTING} in the settings of these indices: {names}"
        yield StartProblem(CauseKind.REJECTED_METADATA, description)
    if settings := list_removed_settings(node, installed):
        yield StartProblem(CauseKind.REMOVED_SETTING, f"{installed} rejects these settings: {format_names(settings)}")
    yield from _check_plugins(node, installed)
    if needs_other_jvm_options(node, installed):
        yield StartProblem(CauseKind.JVM_OPTIONS, "jvm.options is from a different major version")
    if has_unreadable_keystore(node, installed):
        yield StartProblem(CauseKind.NEWER_KEYSTORE, "a newer version has converted the keystore")
    if needs_legacy_layout(node, installed):
        yield StartProblem(CauseKind.NEWER_LAYOUT, "a newer version has moved the data out of nodes/0")


def _check_plugins(node: NodeEvidence, installed: EngineRelease) -> Iterator[StartProblem]:
    outdated = (plugin for plugin in node.plugins if plugin.built_for not in {None, installed.version})
    if plugins := [f"{plugin.name} ({plugin.built_for})" for plugin in outdated]:
        yield StartProblem(CauseKind.OUTDATED_PLUGIN, f"{installed} rejects these plugins: {format_names(plugins)}")
    if damaged := list_damaged_plugins(node):
        description = f"these plugins have an empty or unreadable descriptor: {format_names(damaged)}"
        yield StartProblem(CauseKind.DAMAGED_PLUGIN, description)


def _check_earlier_steps(node: NodeEvidence, installed: EngineRelease) -> Iterator[StartProblem]:
    if list_unrestored_keystores(node, installed):
        yield StartProblem(CauseKind.UNFINISHED_RECOVERY, "an earlier step has set the keystore aside")
    if lost := list_lost_plugins(node, installed):
        yield StartProblem(CauseKind.UNFINISHED_RECOVERY, f"an earlier step has removed {format_names(lost)}")


def _check_installation(node: NodeEvidence) -> Iterator[StartProblem]:
    if node.mixed_versions and not node.is_package_broken:
        versions = " and ".join(map(str, node.mixed_versions))
        yield StartProblem(CauseKind.MIXED_VERSIONS, f"the engine's lib directory has the files of {versions}")
    elif has_unfinished_installation(node):
        yield StartProblem(CauseKind.BROKEN_PACKAGE, "the installation of the package did not finish")


def _check_host(node: NodeEvidence) -> Iterator[StartProblem]:
    if node.is_untried and node.log_cause:
        yield StartProblem(CauseKind.UNTRIED_VERSION, "the engine was replaced after its last start")
    if node.settings_problem:
        yield StartProblem(CauseKind.INVALID_SETTINGS_FILE, node.settings_problem)
    if node.unreadable_files:
        yield StartProblem(
            CauseKind.PERMISSIONS, f"the engine's user cannot read {format_names(node.unreadable_files)}"
        )
    yield from _check_installation(node)
    if node.lacks_data_role and any(path.has_shards for path in node.data_paths):
        yield StartProblem(CauseKind.MISSING_ROLE, _MISSING_ROLE)
    if node.is_masked:
        yield StartProblem(CauseKind.MASKED_UNIT, "the unit is masked")
    for path in node.data_paths:
        if path.foreign_owners:
            yield StartProblem(CauseKind.PERMISSIONS, f"the engine's user cannot access all of {path.path}")
        if path.is_locked and not node.may_have_process:
            yield StartProblem(CauseKind.LOCKED_DATA, f"another process is using {path.path}")
