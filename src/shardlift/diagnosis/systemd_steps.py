"""The recovery steps for a node that runs as a systemd unit. Performs no I/O."""

from collections.abc import Iterable, Iterator

from shardlift.diagnosis import steps
from shardlift.diagnosis.backups import DATA_HAS_CHANGED, BackupPlan
from shardlift.diagnosis.compatibility import (
    list_plugins_to_replace,
    list_removed_settings,
    needs_legacy_layout,
    needs_other_jvm_options,
)
from shardlift.diagnosis.decisions import RecoveryDecision, WayOut
from shardlift.diagnosis.edit_commands import build_edit_commands
from shardlift.diagnosis.keystore_steps import KeystoreTransfer
from shardlift.diagnosis.progress import find_interrupted_installation, has_unfinished_installation, list_lost_plugins
from shardlift.diagnosis.steps import DiagnosisStep, StepKind
from shardlift.diagnosis.systemd_nodes import UnitEvidence
from shardlift.errors import DriverError
from shardlift.hosts.compose.settings_edits import parse_settings
from shardlift.hosts.configuration.change import decode_config
from shardlift.hosts.configuration.translation import translate_settings
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import command
from shardlift.messages.scripts import comment
from shardlift.planning.advice.host_commands import PackageInstallation, is_official_plugin
from shardlift.releases.engine_release import EngineRelease

_SECURITY = ("plugins.security.", "opendistro_security.")


class UnitRunbook:
    """Builds the recovery steps for a systemd unit that is down.

    `backup_suffix` is a suffix that makes backup names unique.
    """

    def __init__(self, node: UnitEvidence, decision: RecoveryDecision, backup_suffix: str) -> None:
        self._node = node
        self._decision = decision
        self._stamp = backup_suffix
        self._backup = BackupPlan(node, decision, command("{}", node.backup_prefix), backup_suffix)

    def iter_steps(self) -> Iterator[DiagnosisStep]:
        node = self._node
        target = self._decision.target
        if target is not None and steps.needs_only_restart(node, self._decision):
            yield self._make_start_step(target)
            return
        stop = command("sudo systemctl stop {}", node.service)
        yield DiagnosisStep(
            StepKind.STOP, node.host, f"Stop {node.service}, so that systemd does not restart it", (stop,)
        )
        if self._backup.is_possible:
            yield self._make_step(StepKind.BACKUP, self._backup.describe(), self._iter_backup_commands())
        yield from self._iter_permission_steps()
        if target is None:
            yield from self._iter_access_steps()
            return
        yield from KeystoreTransfer(node, target, self._stamp, self._backup.build_check()).iter_steps()
        for path in node.data_paths if needs_legacy_layout(node, target) else ():
            text = f"Move the data in {path.path} back to nodes/0, where {target} expects it"
            yield self._make_guarded_step(StepKind.LAYOUT, text, steps.iter_layout_commands(path), steps.LAYOUT_WARNING)
        if target != node.installed or has_unfinished_installation(node):
            yield from self._iter_install_steps(target)
        yield from self._iter_plugin_steps(target)
        if needs_other_jvm_options(node, target):
            edit = self._plan_installation(target).iter_jvm_options_edit()
            yield self._make_guarded_step(StepKind.CONFIGURE, f"Adapt jvm.options to {target}", edit)
        yield from self._iter_settings_steps(target)
        yield from steps.iter_manual_fixes(node, target)
        yield self._make_start_step(target)

    def _make_step(self, kind: StepKind, text: str, commands: Iterable[str], warning: str = "") -> DiagnosisStep:
        return DiagnosisStep(kind, self._node.host, text, (self._node.engine_service.build_script(commands),), warning)

    def _make_guarded_step(
        self, kind: StepKind, text: str, commands: Iterable[str], warning: str = ""
    ) -> DiagnosisStep:
        """Return a step that runs only if the backup is complete."""
        return self._make_step(kind, text, (self._backup.build_check(), *commands), warning)

    def _plan_installation(self, target: EngineRelease) -> PackageInstallation:
        node = self._node
        has_security_setting = b"\nplugins.security." in b"\n" + node.settings_file
        resumed = find_interrupted_installation(node)
        return PackageInstallation(
            node.engine_service,
            node.kind,
            node.package,
            target.image,
            # After an interruption, the package database can still have the newer version.
            is_downgrade=node.is_package_broken or (node.installed is not None and target < node.installed),
            may_lack_security_settings=node.traces.has_demo_guard or not has_security_setting,
            may_lack_bundled_plugins=node.may_lack_bundled_plugins or bool(resumed),
            may_use_demo_file_names=b"esnode" in node.settings_file,
            may_have_variables=b"${" in node.settings_file,
            interrupted_directory=resumed,
            may_engine_own_home=node.may_engine_own_home or target != node.installed,
        )

    def _iter_backup_commands(self) -> Iterator[str]:
        node = self._node
        yield command('test $(systemctl show -p MainPID --value {}) = 0 || fail "stop the node first"', node.service)
        for path in node.data_paths if self._decision.way_out is WayOut.BACK else ():
            yield command("as_engine test -e {} || ", f"{path.path}/{path.metadata_file}") + DATA_HAS_CHANGED
        archives = {}
        if (target := self._decision.target) and self._list_outdated_plugins(target):
            archives["plugins.tar"] = command("as_engine tar -c -C {} plugins", node.home)
        archives[self._backup.config_archive] = command("as_engine tar -ch --ignore-failed-read -C {} .", node.config)
        data = {
            f"data-{number}.tar": command("as_engine tar -ch -C {} ", path.path) + " ".join(path.entries)
            for number, path in enumerate(node.data_paths, 1)
            if path.entries
        }
        yield from self._backup.iter_commands(archives, data)

    def _iter_permission_steps(self) -> Iterator[DiagnosisStep]:
        node = self._node
        for name in node.unreadable_files:
            path = f"{node.config}/{name}"
            text = f"Let the user {node.user} read {path}"
            if node.config_writer != "root":  # that user could replace the file with a link
                yield DiagnosisStep(StepKind.CONFIGURE, node.host, text)
                continue
            commands = (command("chgrp $(id -g {}) {}", node.user, path), command("chmod g+r {}", path))
            yield self._make_step(StepKind.CONFIGURE, text, commands)

    def _iter_access_steps(self) -> Iterator[DiagnosisStep]:
        """Yield steps for investigating data paths that are locked or have the wrong owner.

        The commands are read-only, because the data may belong to a different node.
        """
        node = self._node
        for path in node.data_paths:
            if path.foreign_owners:
                text = f"List the files in {path.path} that have a different owner"
                listing = command("sudo find {} ! -user {} ! -name lost+found -ls", f"{path.path}/", node.user)
                fix = f"If this is the data path of {node.service}, make {node.user} the owner of these files"
            elif path.is_locked and not node.may_have_process:
                text = f"Find the process that uses {path.path}"
                listing = "sudo lslocks --notruncate --output PID,COMMAND,PATH | grep node.lock"
                fix = "Stop that process with SIGTERM"
            else:
                continue
            yield DiagnosisStep(StepKind.CONFIGURE, node.host, text, (listing,))
            yield DiagnosisStep(StepKind.CONFIGURE, node.host, fix)

    def _iter_install_steps(self, target: EngineRelease) -> Iterator[DiagnosisStep]:
        node = self._node
        warning = steps.DOWNGRADE_WARNING if node.installed and target < node.installed else ""
        if node.kind == "archive":
            yield self._make_archive_step(target, warning)
        elif not node.is_vendor_package:
            text = f"Install the release of {node.package} that contains exactly {target}, without starting it"
            yield DiagnosisStep(StepKind.INSTALL, node.host, text, warning=warning)
        else:
            installation = self._plan_installation(target)
            text = f"Download {target}. The host needs the vendor's {target.version.major}.x package repository"
            check = installation.iter_jdk_link_check() if node.has_linked_jdk else ()
            yield self._make_step(StepKind.DOWNLOAD, text, (*check, *installation.iter_download()))
            yield self._make_guarded_step(StepKind.INSTALL, f"Install {target}", installation.iter_install(), warning)

    def _make_archive_step(self, target: EngineRelease, warning: str) -> DiagnosisStep:
        node = self._node
        if not node.linked_home or node.mixed_versions:
            text = f"Replace bin, jdk, lib and modules in {node.home} with those of {target}. Keep all other files"
            if node.mixed_versions:
                text += ". Move the old directories away first, also those of the plugins that the archive has"
            return DiagnosisStep(StepKind.INSTALL, node.host, text, warning=warning)
        other = self._find_other_home(target)
        text = f"Point the link {node.home} to {other or 'a new directory'}, with {target}"
        paths = (node.config, *(path.path for path in node.data_paths))
        if inside := [path for path in paths if path.startswith((f"{node.home}/", f"{node.linked_home}/"))]:
            text += f". That directory must have the current {' and '.join(inside)}"
        elif other and node.can_root_relink:
            return self._make_guarded_step(
                StepKind.INSTALL, text, [command("ln -sfnT {} {}", other, node.home)], warning
            )
        return DiagnosisStep(StepKind.INSTALL, node.host, text, warning=warning)

    def _find_other_home(self, target: EngineRelease) -> str:
        """Return the directory beside a linked archive that has the target release, if there is exactly one."""
        node = self._node
        jar = f"/lib/{target.engine}-{target.version}.jar"
        homes = [path.removesuffix(jar) for path in node.other_jars if path.endswith(jar)]
        return homes[0] if len(homes) == 1 and node.kind == "archive" and target != node.installed else ""

    def _list_outdated_plugins(self, target: EngineRelease) -> list[str]:
        if self._find_other_home(target):  # it has its own plugins
            return []
        outdated = [plugin.name for plugin in list_plugins_to_replace(self._node, target)]
        return outdated + list_lost_plugins(self._node, target)

    def _iter_plugin_steps(self, target: EngineRelease) -> Iterator[DiagnosisStep]:
        node = self._node
        names = self._list_outdated_plugins(target)
        if not node.is_vendor_package or not names:
            yield from (steps.make_manual_plugin_step(node, name, target) for name in names)
            return
        installation = self._plan_installation(target)
        checks = []
        for name in installation.list_downloaded_plugins(names):
            file = installation.get_plugin_file(name)
            text = f"Download the plugin {name} for {target} to {file}"
            if is_official_plugin(name):
                yield self._make_step(StepKind.DOWNLOAD, text, [installation.build_plugin_download(name)])
            else:
                yield DiagnosisStep(StepKind.DOWNLOAD, node.host, text)
            checks.append(command('test -e {} || fail "download the plugin first"', file))
        commands = (*checks, *installation.iter_plugin_replacement(names))
        yield self._make_guarded_step(StepKind.PLUGINS, f"Replace these plugins: {format_names(names)}", commands)

    def _iter_settings_steps(self, target: EngineRelease) -> Iterator[DiagnosisStep]:
        node = self._node
        path = f"{node.config}/{target.engine}.yml"
        removed = list_removed_settings(node, target)
        try:
            change = translate_settings(node.settings_file, *steps.get_source_and_target_releases(node, target))
            before, after = decode_config(node.settings_file), decode_config(change.content)
            commands = build_edit_commands(path, before, after, "as_editor ")
        except DriverError as error:
            yield DiagnosisStep(StepKind.CONFIGURE, node.host, f"Edit {path}: {error.explanation}")
        else:
            if change.content != node.settings_file:
                text = f"Remove or rename {format_names(removed)} in {path}"
                yield self._make_guarded_step(StepKind.CONFIGURE, text, commands)
        if in_unit := [name for name in removed if name not in parse_settings(node.settings_file, path)]:
            text = f"Remove {format_names(in_unit)} from ExecStart= of {node.service}"
            yield DiagnosisStep(StepKind.CONFIGURE, node.host, text)
        if "opensearch-security" in node.plugin_names and not any(name.startswith(_SECURITY) for name in node.settings):
            text = (
                "The security plugin is installed, but opensearch.yml has no settings for it. Restore them, "
                "or add `plugins.security.disabled: true` if the node ran without security"
            )
            yield DiagnosisStep(StepKind.CONFIGURE, node.host, text)

    def _make_start_step(self, target: EngineRelease) -> DiagnosisStep:
        """Return the step that starts the unit, after it has verified the results of the earlier steps."""
        node = self._node
        plugins = self._plan_installation(target).list_downloaded_plugins(self._list_outdated_plugins(target))
        commands = [
            comment("Check that the expected files are in place."),
            command("ls {}[.-]*", f"{node.home}/lib/{target.engine}-{target.version}"),
            *(command("ls -d {}", f"{node.home}/plugins/{name}") for name in plugins),
        ]
        if node.linked_home and not node.is_refused:  # the data may be behind the link
            commands += (command("as_engine ls {}", file) for file in steps.iter_metadata_files(node, target))
        if node.is_masked:
            commands += (command(f"systemctl unmask {option}{{}}", node.service) for option in ("", "--runtime "))
        commands += node.engine_service.iter_start()
        warning = steps.describe_start_risk(node, target)
        make_step = self._make_guarded_step if warning else self._make_step
        return make_step(StepKind.START, f"Start {node.service} with {target}", commands, warning)
