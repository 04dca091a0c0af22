"""The steps that an operator runs to recover a node, and the parts that all installation types share."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum

from shardlift.diagnosis.causes import CauseKind, find_causes
from shardlift.diagnosis.compatibility import has_unreadable_keystore
from shardlift.diagnosis.decisions import RecoveryDecision, WayOut
from shardlift.diagnosis.evidence import DataPath, NodeEvidence, NodeRelease
from shardlift.hosts.configuration.translation import EngineRelease
from shardlift.text.formatting import format_size
from shardlift.text.quoting import command

BACKUP_MARKER = "complete"
DATA_HAS_CHANGED = '{ echo "the data has changed: run shardlift diagnose again"; exit 1; }'
DOWNGRADE_WARNING = "The vendor does not support downgrades, even before the new version has written to the data."
LAYOUT_WARNING = "Elastic does not support changes inside a data path."
_MOVED_ENTRIES = ("_state", "indices", "snapshot_cache")  # see NodeEnvironment.upgradeLegacyNodeFolders
_MANUAL_FIXES = {
    CauseKind.REJECTED_SETTING: "Correct or remove the logged setting, or install the plugin that defines it",
    CauseKind.REJECTED_METADATA: "If the logged mapping or template needs a plugin or a file, install that",
    CauseKind.JVM_OPTIONS: "Correct the logged option in jvm.options, jvm.options.d or the environment",
    CauseKind.OUTDATED_PLUGIN: "Replace the plugin or library in the log with its build for the installed version",
    CauseKind.PERMISSIONS: "Give the engine's user access to the logged file",
    CauseKind.LOCKED_DATA: "Make the data path writable, and stop any other engine on it. Never delete node.lock",
    CauseKind.UNIT: "Correct the unit. After a timeout, increase TimeoutStartSec",
}


class StepKind(StrEnum):
    """The kinds of recovery steps, in execution order.

    The steps of one kind are completed on all nodes before the next kind begins.
    """

    STOP = "stop"
    BACKUP = "backup"
    DOWNLOAD = "download"
    KEYSTORE = "keystore"
    LAYOUT = "layout"
    INSTALL = "install"
    PLUGINS = "plugins"
    CONFIGURE = "configure"
    START = "start"
    VERIFY = "verify"
    RESTORE = "restore"
    ADOPT = "adopt"
    UPGRADE = "upgrade"


@dataclass(frozen=True, slots=True)
class RecoveryStep:
    """A recovery step for the operator to perform.

    `commands` is empty if Shardlift cannot suggest any. `host` is the host to run them on, or an empty string for the
    machine that runs Shardlift. `warning` describes anything that the step destroys, or notes that the vendor does not
    support it.
    """

    kind: StepKind
    host: str
    text: str
    commands: tuple[str, ...] = ()
    warning: str = ""


def sort_steps(steps: Sequence[RecoveryStep]) -> list[RecoveryStep]:
    return sorted(steps, key=lambda step: list(StepKind).index(step.kind))


def needs_only_restart(node: NodeEvidence, decision: RecoveryDecision) -> bool:
    return decision.way_out is WayOut.REPAIR and not find_causes(node)


def can_back_up(node: NodeEvidence) -> bool:
    """Return whether the data can be read completely, and no other process is changing it."""
    paths = node.data_paths
    is_in_use = not node.may_have_process and any(path.is_locked for path in paths)
    is_readable = all(path.size_kib is not None and not path.foreign_owners for path in paths)
    return is_readable and not is_in_use and any(path.entries for path in paths)


def describe_backup(node: NodeEvidence) -> str:
    return f"Save the configuration and the data ({format_size(_measure_data_kib(node) * 1024)}) of {node.service}"


def iter_backup_preparation(node: NodeEvidence, directory: str) -> Iterator[str]:
    """Yield the commands that create and enter the backup directory, and check its free space.

    `directory` must already be shell-quoted. The backup must leave 10% of the disk free. The node's data may be on the
    same disk, which would otherwise exceed the high watermark.
    """
    yield f"umask 077; mkdir -p {directory}; cd {directory}"
    yield f"test ! -e {BACKUP_MARKER} || exit 0"  # a second run must not overwrite the original state
    yield "read size free < <(df -k --output=size,avail . | tail -n 1)"
    problem = "not enough free space: replace $PWD with a link to a directory on a larger disk"
    yield f'test $((free - size / 10)) -gt {_measure_data_kib(node)} || {{ echo "{problem}"; exit 1; }}'


def iter_layout_commands(path: DataPath) -> Iterator[str]:
    """Yield the commands that move the data back to nodes/0. They are safe to rerun after an interruption.

    Elasticsearch 8 leaves a marker file named `nodes`, which prevents Elasticsearch 7 from starting as a new, empty
    node. The marker is therefore renamed only after all data has been moved.
    """
    metadata = path.metadata_file
    yield command("cd {}", path.path)
    yield "test ! -d nodes/0 || exit 0"
    yield command("test -e {} || ls {}", f"nodes.restoring/0/{metadata}", metadata)
    yield "mkdir -p nodes.restoring/0"
    yield f"for name in {' '.join(_MOVED_ENTRIES)}; do test ! -e $name || mv -T $name nodes.restoring/0/$name; done"
    yield "test ! -f nodes || mv nodes nodes.marker"
    yield "mv -T nodes.restoring nodes"


def iter_keystore_steps(node: NodeEvidence, target: NodeRelease, listing: str, move: str) -> Iterator[RecoveryStep]:
    """Yield the steps for a keystore that a newer release has converted. Only that release can read its secrets."""
    if node.installed is not None and not has_unreadable_keystore(node, node.installed):
        text = f"List the secure settings of {node.service}. Read each value except keystore.seed with `show NAME`"
        yield RecoveryStep(StepKind.KEYSTORE, node.host, text, (listing,))
    password = ", and the keystore's password" if node.keystore and node.keystore.has_password else ""
    warning = f"The node loses its secure settings, such as TLS passwords and repository credentials{password}."
    text = f"Set the keystore of {node.service} aside, because {target} cannot read it"
    yield RecoveryStep(StepKind.KEYSTORE, node.host, text, (move,), warning)
    text = f"Add the secure settings of {node.service} again, with the {target.engine}-keystore of {target}"
    yield RecoveryStep(StepKind.CONFIGURE, node.host, text)


def describe_start_risk(node: NodeEvidence, target: NodeRelease) -> str:
    if node.written_by == target:
        return ""
    return f"This upgrades the data without Shardlift's checks. Afterwards, only the backup opens on {node.written_by}."


def get_source_and_target_releases(node: NodeEvidence, target: NodeRelease) -> tuple[EngineRelease, EngineRelease]:
    """Return the source and target releases for translating the node's settings."""
    source = node.written_by or target
    return EngineRelease(source.engine, source.version), EngineRelease(target.engine, target.version, node.has_x_pack)


def iter_manual_fixes(node: NodeEvidence, target: NodeRelease) -> Iterator[RecoveryStep]:
    """Yield a manual step for each startup problem that Shardlift has no command to fix.

    Yield nothing if the recovery installs a different release.
    """
    if target != node.installed:
        return
    for cause in find_causes(node):
        if not cause.is_in_files:
            fix = _MANUAL_FIXES.get(cause.kind, "Fix the logged error")
            yield RecoveryStep(StepKind.CONFIGURE, node.host, f"{fix} ({node.service})")
    for plugin in node.plugins:
        if plugin.is_bundled and plugin.built_for != target.version:
            yield make_manual_plugin_step(node, plugin.name, target)


def make_manual_plugin_step(node: NodeEvidence, plugin: str, target: NodeRelease) -> RecoveryStep:
    text = f"Replace the plugin {plugin} of {node.service} with its build for {target}"
    return RecoveryStep(StepKind.PLUGINS, node.host, text)


def _measure_data_kib(node: NodeEvidence) -> int:
    return sum(path.size_kib or 0 for path in node.data_paths)
