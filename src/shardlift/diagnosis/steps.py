"""The steps that an operator runs to recover a node, and the parts that all installation types share."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from shardlift.diagnosis.backups import DATA_HAS_CHANGED
from shardlift.diagnosis.causes import (
    UNCONVERTED_KEYSTORE,
    CauseKind,
    affects_every_version,
    find_causes,
    has_corrected_permissions,
)
from shardlift.diagnosis.compatibility import has_unreadable_keystore, needs_legacy_layout
from shardlift.diagnosis.decisions import RecoveryDecision, WayOut
from shardlift.diagnosis.evidence import RESTORING_DIR, DataPath, NodeEvidence
from shardlift.messages.quoting import command, quote_name
from shardlift.messages.scripts import comment
from shardlift.releases.engine_release import EngineRelease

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
    CauseKind.EXPIRED_CERTIFICATE: "Renew the expired certificate with the same CA and subject, or correct the clock",
    CauseKind.HOST_RESOURCE: "Correct the logged address, disk, directory or limit. Delete nothing in a data path",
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
class DiagnosisStep:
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


def sort_steps(steps: Sequence[DiagnosisStep]) -> list[DiagnosisStep]:
    return sorted(steps, key=lambda step: list(StepKind).index(step.kind))


def needs_only_restart(node: NodeEvidence, decision: RecoveryDecision) -> bool:
    return decision.way_out is WayOut.REPAIR and not find_causes(node)


def iter_layout_commands(path: DataPath) -> Iterator[str]:
    """Yield the commands that move the data back to nodes/0. They are safe to rerun after an interruption.

    Elasticsearch 8 leaves a marker file named `nodes`, which prevents Elasticsearch 7 from starting as a new, empty
    node. The marker is therefore renamed only after all data has been moved. The script must define `as_engine`.
    """
    commit = command("{}", path.commit_file)
    yield command("data={}", path.path)
    yield f"new=$data/{RESTORING_DIR}"
    yield '! as_engine test -d "$data/nodes/0" || exit 0'
    yield f'as_engine test -e "$data"/{commit} -o -e "$new"/0/{commit} || {DATA_HAS_CHANGED}'
    yield 'as_engine mkdir -p "$new/0"'
    yield f"for name in {' '.join(_MOVED_ENTRIES)}; do"
    yield 'as_engine test ! -e "$data/$name" || as_engine mv -T "$data/$name" "$new/0/$name"'
    yield "done"
    yield comment("Until now, this file has prevented a start without the data.")
    yield 'as_engine test ! -f "$data/nodes" || as_engine mv "$data/nodes" "$data/nodes.marker"'
    yield 'as_engine mv -T "$new" "$data/nodes"'


def iter_keystore_steps(node: NodeEvidence, target: EngineRelease, listing: str, move: str) -> Iterator[DiagnosisStep]:
    """Yield the steps that set aside a keystore that a newer release has converted. Only that release can read it."""
    if node.installed is not None and not has_unreadable_keystore(node, node.installed):
        yield DiagnosisStep(StepKind.KEYSTORE, node.host, f"List the secure settings of {node.service}", (listing,))
        text = "Note each value except keystore.seed: repeat that command with `show NAME` instead of `list`"
        yield DiagnosisStep(StepKind.KEYSTORE, node.host, text)
    password = ", and the keystore's password" if node.keystore and node.keystore.has_password else ""
    warning = f"The node loses its secure settings, such as TLS passwords and repository credentials{password}."
    text = f"Set the keystore of {node.service} aside, because {target} cannot read it"
    yield DiagnosisStep(StepKind.KEYSTORE, node.host, text, (move,), warning)


def make_manual_secrets_step(node: NodeEvidence, target: EngineRelease, backup_suffix: str) -> DiagnosisStep:
    text = (
        f"Add the secure settings of {node.service} again, with the {target.engine}-keystore of {target}, and set "
        f"the password if it had one. Then append .restored to the name of {target.engine}.keystore.{backup_suffix}"
    )
    return DiagnosisStep(StepKind.CONFIGURE, node.host, text)


def iter_metadata_files(node: NodeEvidence, target: EngineRelease) -> Iterator[str]:
    """Yield the files that prove that the target release will find the node's data."""
    for path in node.data_paths:
        directory = f"{path.path}/nodes/0" if path.has_flat_layout and needs_legacy_layout(node, target) else path.path
        yield f"{directory}/{path.commit_file}"


def describe_start_risk(node: NodeEvidence, target: EngineRelease) -> str:
    if node.written_by == target:
        return ""
    return f"This upgrades the data without Shardlift's checks. Afterwards, only the backup opens on {node.written_by}."


def get_source_and_target_releases(node: NodeEvidence, target: EngineRelease) -> tuple[EngineRelease, EngineRelease]:
    """Return the source and target releases for translating the node's settings."""
    source = node.written_by or target
    return source, replace(target, secured=node.has_x_pack)


def iter_manual_fixes(node: NodeEvidence, target: EngineRelease) -> Iterator[DiagnosisStep]:
    """Yield a manual step for each startup problem that Shardlift has no command to fix.

    If the recovery installs a different release, this includes only the problems that would remain.
    """
    is_replaced = target != node.installed
    for cause in find_causes(node):
        remains = not is_replaced or affects_every_version(node, cause) or cause.kind is CauseKind.UNIT
        if cause.kind is CauseKind.MISSING_ROLE:
            yield from _iter_role_steps(node)
        elif remains and not cause.is_in_files and not node.is_refused and not has_corrected_permissions(node):
            fix = _MANUAL_FIXES.get(cause.kind, "Fix the logged error")
            if cause.description == UNCONVERTED_KEYSTORE:
                fix = f"Run {target.engine}-keystore {'upgrade' if node.keystore else 'create'} as root"
            yield DiagnosisStep(StepKind.CONFIGURE, node.host, f"{fix} ({node.service})")
    for plugin in () if is_replaced else node.plugins:
        if plugin.is_bundled and plugin.built_for != target.version:
            yield make_manual_plugin_step(node, plugin.name, target)


def make_manual_plugin_step(node: NodeEvidence, plugin: str, target: EngineRelease) -> DiagnosisStep:
    text = f"Replace the plugin {plugin} of {node.service} with its build for {target}"
    return DiagnosisStep(StepKind.PLUGINS, node.host, text)


def _iter_role_steps(node: NodeEvidence) -> Iterator[DiagnosisStep]:
    """Yield the step that restores the data role, unless the settings already have it."""
    if not node.lacks_data_role and "$" not in "".join(node.roles):
        return
    line = f"node.roles: [{', '.join(map(quote_name, (*node.roles, 'data')))}]"
    fix = f"Set `{line}`, or add its previous data tiers"
    if node.settings.get("node.data") == "false":
        fix = "Remove `node.data: false`"
    warning = "Do not run the repurpose tool that the log suggests. It deletes all shards of this node."
    yield DiagnosisStep(
        StepKind.CONFIGURE, node.host, f"Restore the data role of {node.service}. {fix}", warning=warning
    )
