"""The steps that carry a systemd node's secure settings over to an older release. Performs no I/O."""

from collections.abc import Iterator

from shardlift.diagnosis import steps
from shardlift.diagnosis.compatibility import has_unreadable_keystore
from shardlift.diagnosis.progress import list_unrestored_keystores
from shardlift.diagnosis.steps import DiagnosisStep, StepKind
from shardlift.diagnosis.systemd_nodes import UnitEvidence
from shardlift.messages.quoting import command
from shardlift.messages.scripts import comment
from shardlift.releases.engine_release import EngineRelease
from shardlift.releases.keystore_formats import can_read_keystore


class KeystoreTransfer:
    """Sets aside a keystore that the target cannot read, and restores the settings of every set-aside keystore.

    A set-aside keystore has the stamp of its diagnosis as a suffix, and gets a second suffix once it is restored.
    """

    def __init__(self, node: UnitEvidence, target: EngineRelease, backup_suffix: str, backup_check: str) -> None:
        self._node = node
        self._target = target
        self._stamp = backup_suffix
        self._backup_check = backup_check
        self._keystore = command("keystore={}", f"{node.config}/{target.engine}.keystore")
        self._tool = f"{node.home}/bin/{target.engine}-keystore"

    def iter_steps(self) -> Iterator[DiagnosisStep]:
        node, target = self._node, self._target
        if has_unreadable_keystore(node, target):
            yield from self._iter_set_aside_steps()
        for number, old in enumerate(list_unrestored_keystores(node, target)):
            is_readable = can_read_keystore(target.engine, target.version, old.header.format)
            if node.keystore is None and is_readable and not number:
                move = f'as_editor mv -nT "$keystore.{old.backup_suffix}" "$keystore"'
                yield self._make_step(StepKind.KEYSTORE, "Restore the keystore that an earlier step set aside", move)
            elif self._can_script and "secrets" in node.traces.backups.get(old.backup_suffix, {}):
                yield self._make_import_step(old.backup_suffix)
            else:
                yield steps.make_manual_secrets_step(node, target, old.backup_suffix)

    @property
    def _can_script(self) -> bool:
        """Whether this is the package's own keystore, which root manages, and has no password."""
        node = self._node
        is_standard = node.is_vendor_package and (node.config, node.config_writer) == ("/etc/elasticsearch", "root")
        can_engine_replace_tool = node.may_engine_own_home
        return is_standard and not can_engine_replace_tool and not (node.keystore and node.keystore.has_password)

    def _iter_set_aside_steps(self) -> Iterator[DiagnosisStep]:
        """Yield steps that precede the installation, because an older package's scripts fail on a newer keystore."""
        node, target = self._node, self._target
        move = f'mv -nT "$keystore" "$keystore.{self._stamp}"'
        if not self._can_script or node.installed is None or has_unreadable_keystore(node, node.installed):
            build_script = node.engine_service.build_script
            listing = build_script([command("as_engine env ES_PATH_CONF={} {} list", node.config, self._tool)])
            move = build_script([self._backup_check, self._keystore, f"as_editor {move}"])
            yield from steps.iter_keystore_steps(node, target, listing, move)
            yield steps.make_manual_secrets_step(node, target, self._stamp)
            return
        secrets = self._get_secrets_dir(self._stamp)
        yield self._make_step(
            StepKind.KEYSTORE,
            f"Export the secure settings and set the keystore aside, because {target} cannot read it",
            command("tool={}", self._tool),
            command("secrets={}", secrets),
            f'! ls "$keystore.{self._stamp}"* 2>/dev/null || exit 0',
            "umask 077",
            'mkdir -p "$secrets"',
            'names=$("$tool" list)',
            "for name in $names; do",
            '"$tool" show "$name" >"$secrets/$name"',
            "done",
            'sync -f "$secrets"',
            move,
            warning=f"The secrets stay unencrypted in {secrets}. The node lacks them until a later step adds them.",
        )
        yield self._make_import_step(self._stamp)

    def _make_import_step(self, backup_suffix: str) -> DiagnosisStep:
        return self._make_step(
            StepKind.CONFIGURE,
            "Add the secure settings to the new keystore",
            command("tool={}", self._tool),
            f"old=$keystore.{backup_suffix}",
            'test ! -e "$old.restored" || exit 0',
            command("cd {}", self._get_secrets_dir(backup_suffix)),
            'test -e "$keystore" || "$tool" create',
            comment("Keep any setting that was added since the export."),
            'present=$("$tool" list)',
            "for name in *; do",
            'if test "$name" = keystore.seed || ! grep -qxF "$name" <<<"$present"; then',
            '"$tool" add-file --force "$name" "$PWD/$name"',
            "fi",
            "done",
            'mv "$old" "$old.restored"',
        )

    def _get_secrets_dir(self, backup_suffix: str) -> str:
        return f"{self._node.backup_prefix}-{backup_suffix}/secrets"

    def _make_step(self, kind: StepKind, text: str, *commands: str, warning: str = "") -> DiagnosisStep:
        script = self._node.engine_service.build_script((self._backup_check, self._keystore, *commands))
        return DiagnosisStep(kind, self._node.host, text, (script,), warning)
