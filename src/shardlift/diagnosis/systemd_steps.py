"""The recovery commands for a node that runs as a systemd unit. Performs no I/O.

Files in the engine's directories are read and moved as the engine's user instead of root. This prevents symlink
attacks, since that user can replace the files with links.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from shardlift.diagnosis import steps
from shardlift.diagnosis.compatibility import (
    has_unreadable_keystore,
    list_plugins_to_replace,
    list_removed_settings,
    needs_java_agent,
    needs_legacy_layout,
    needs_other_jvm_options,
)
from shardlift.diagnosis.decisions import RecoveryDecision, WayOut
from shardlift.diagnosis.edit_commands import build_edit_commands
from shardlift.diagnosis.evidence import NodeRelease
from shardlift.diagnosis.steps import RecoveryStep, StepKind
from shardlift.diagnosis.systemd_nodes import UnitEvidence
from shardlift.errors import DriverError
from shardlift.hosts.compose.settings_edits import parse_settings
from shardlift.hosts.configuration.change import decode_config
from shardlift.hosts.configuration.translation import translate_settings
from shardlift.model import EngineKind
from shardlift.planning.advice import manual_upgrade
from shardlift.releases.built_in_plugins import is_built_in_plugin
from shardlift.text.formatting import format_names
from shardlift.text.quoting import command

_SECURITY = ("plugins.security.", "opendistro_security.")
_DEMO_GUARD = "plugins.security.shardlift"
# The option that a major version of OpenSearch needs, and a pattern for the lines that it replaces.
_AGENT_EDIT = "21-:-javaagent:agent/opensearch-agent.jar", "opensearch-agent|java.security.manager|SecuredForkJoin"
_SECURITY_MANAGER_EDIT = "18-:-Djava.security.manager=allow", "opensearch-agent|java.security.manager"


class UnitRunbook:
    """Builds the recovery steps for a systemd unit that is down.

    `stamp` is a suffix that makes backup names unique.
    """

    def __init__(self, node: UnitEvidence, decision: RecoveryDecision, stamp: str) -> None:
        self._node = node
        self._decision = decision
        self._stamp = stamp
        self._backup = f"/var/backups/{node.service.removesuffix('.service')}-{stamp}"
        self._backup_check = command("sudo ls {} && ", f"{self._backup}/{steps.BACKUP_MARKER}")

    def iter_steps(self) -> Iterator[RecoveryStep]:
        node = self._node
        target = self._decision.target
        if target is not None and steps.needs_only_restart(node, self._decision):
            yield self._make_start_step(target)
            return
        stop = command("sudo systemctl stop {}", node.service)
        yield RecoveryStep(
            StepKind.STOP, node.host, f"Stop {node.service}, so that systemd does not restart it", (stop,)
        )
        if steps.can_back_up(node):
            backup = _format_sudo_script("root", self._iter_backup_commands())
            yield RecoveryStep(StepKind.BACKUP, node.host, steps.describe_backup(node), (backup,))
        if target is None:
            yield from self._iter_access_steps()
            return
        yield from self._iter_conversion_steps(target)
        if target != node.installed or node.is_package_broken:
            yield from self._iter_install_steps(target)
        yield from self._iter_plugin_steps(target)
        yield from self._iter_jvm_steps(target)
        yield from self._iter_settings_steps(target)
        yield from steps.iter_manual_fixes(node, target)
        yield self._make_start_step(target)

    @property
    def _is_vendor_package(self) -> bool:
        return self._node.kind in {"deb", "rpm"} and self._node.package.removesuffix("-oss") in list(EngineKind)

    def _make_backup_guarded_step(
        self, kind: StepKind, text: str, commands: Iterable[str], *, user: str = "root", warning: str = ""
    ) -> RecoveryStep:
        """Return a step that runs only if the backup is complete."""
        return RecoveryStep(
            kind, self._node.host, text, (self._backup_check + _format_sudo_script(user, commands),), warning
        )

    def _iter_backup_commands(self) -> Iterator[str]:
        node = self._node
        yield from steps.iter_backup_preparation(node, command("{}", self._backup))
        as_engine = command("runuser -u {} -- ", node.user)
        for path in node.data_paths if self._decision.way_out is WayOut.BACK else ():
            yield as_engine + command("test -e {} || ", f"{path.path}/{path.metadata_file}") + steps.DATA_HAS_CHANGED
        yield as_engine + command("tar -ch --ignore-failed-read -C {} . >config.tar", node.config)
        if (target := self._decision.target) and list_plugins_to_replace(node, target):
            yield as_engine + command("tar -c -C {} plugins >plugins.tar", node.home)
        for number, path in enumerate(node.data_paths, 1):
            if path.entries:
                yield as_engine + command("tar -ch -C {}", path.path) + f" {' '.join(path.entries)} >data-{number}.tar"
        yield f"sync *.tar; touch {steps.BACKUP_MARKER}"

    def _iter_access_steps(self) -> Iterator[RecoveryStep]:
        """Yield steps for investigating data paths that are locked or have the wrong owner.

        The commands are read-only, because the data may belong to a different node.
        """
        node = self._node
        for path in node.data_paths:
            if path.foreign_owners:
                text = f"If {path.path} is the data path of {node.service}, make {node.user} the owner of these files"
                listing = command("sudo find {} ! -user {} ! -name lost+found -ls", f"{path.path}/", node.user)
                yield RecoveryStep(StepKind.CONFIGURE, node.host, text, (listing,))
            elif path.is_locked and not node.may_have_process:
                listing = "sudo lslocks --notruncate --output PID,COMMAND,PATH | grep node.lock"
                text = f"Find the process that uses {path.path}, and stop it with SIGTERM"
                yield RecoveryStep(StepKind.CONFIGURE, node.host, text, (listing,))

    def _iter_conversion_steps(self, target: NodeRelease) -> Iterator[RecoveryStep]:
        """Yield the steps that revert a newer release's changes to the keystore and the data layout.

        The older package's installation scripts fail if the keystore is in the newer format.
        """
        node = self._node
        if has_unreadable_keystore(node, target):
            yield from self._iter_keystore_steps(target)
        for path in node.data_paths if needs_legacy_layout(node, target) else ():
            text = f"Move the data in {path.path} back to nodes/0, where {target} expects it"
            yield self._make_backup_guarded_step(
                StepKind.LAYOUT, text, steps.iter_layout_commands(path), user=node.user, warning=steps.LAYOUT_WARNING
            )

    def _iter_keystore_steps(self, target: NodeRelease) -> Iterator[RecoveryStep]:
        """Yield the steps that move the secure settings to a keystore that the target release can read.

        This is scripted only for the vendor package's standard keystore. Otherwise, the operator must add the settings
        again manually.
        """
        node = self._node
        keystore = f"{node.config}/{target.engine}.keystore"
        tool = f"{node.home}/bin/{target.engine}-keystore"
        move = command("mv -nT {} {}", keystore, f"{keystore}.{self._stamp}")
        is_standard = self._is_vendor_package and (node.config, node.config_writer) == ("/etc/elasticsearch", "root")
        is_readable = node.installed is not None and not has_unreadable_keystore(node, node.installed)
        if not (is_standard and is_readable) or (node.keystore and node.keystore.has_password):
            listing = command("sudo -u {} env -C / ES_PATH_CONF={} {} list", node.user, node.config, tool)
            guarded_move = self._backup_check + _format_sudo_script(node.config_writer, [move])
            yield from steps.iter_keystore_steps(node, target, listing, guarded_move)
            return
        secrets = f"{self._backup}/secrets"
        export = (
            command("test ! -e {} || exit 0; mkdir -p {}", f"{keystore}.{self._stamp}", secrets),
            command("names=$({0} list); for name in $names; do {0} show $name >{1}/$name; done", tool, secrets),
            move,
        )
        text = f"Export the secure settings and set the keystore aside, because {target} cannot read it"
        warning = f"The secrets stay unencrypted in {secrets}. The node lacks them until a later step adds them again."
        yield self._make_backup_guarded_step(StepKind.KEYSTORE, text, export, warning=warning)
        add = command('cd {}; for name in *; do {} add-file --force $name "$PWD/$name"; done', secrets, tool)
        yield self._make_backup_guarded_step(StepKind.CONFIGURE, "Add the secure settings to the new keystore", [add])

    def _iter_install_steps(self, target: NodeRelease) -> Iterator[RecoveryStep]:
        node = self._node
        is_downgrade = self._decision.way_out is WayOut.BACK
        warning = steps.DOWNGRADE_WARNING if is_downgrade else ""
        if not self._is_vendor_package:
            text = f"Install the release of {node.package} that contains exactly {target}, without starting it"
            if node.kind == "archive":
                text = f"Replace bin, jdk, lib and modules in {node.home} with those of {target}. Keep all other files"
            yield RecoveryStep(StepKind.INSTALL, node.host, text, warning=warning)
            return
        download, install = manual_upgrade.build_package_commands(
            node.kind, node.package, str(target.version), back=is_downgrade
        )
        text = f"Download {target}. The host needs the vendor's {target.version.major}.x package repository"
        yield RecoveryStep(StepKind.DOWNLOAD, node.host, text, (_format_sudo_script("root", download),))
        yield self._make_backup_guarded_step(
            StepKind.INSTALL, f"Install {target}", self._wrap_install_command(install), warning=warning
        )
        if node.package == EngineKind.OPENSEARCH and not any(name.startswith(_SECURITY) for name in node.settings):
            text = (
                "The package includes the security plugin, for which opensearch.yml has no settings. Restore them, "
                "or add `plugins.security.disabled: true` if the node ran without security"
            )
            yield RecoveryStep(StepKind.CONFIGURE, node.host, text)

    def _wrap_install_command(self, install: str) -> list[str]:
        """Wrap a package installation command in commands that prevent its side effects.

        The installation must not start the engine, remove a package hold, or add OpenSearch's demo security
        configuration.
        """
        node = self._node
        cleanup = [command("systemctl unmask --runtime {}", node.service)]
        commands = [command("systemctl mask --runtime {}", node.service)]
        # Most releases ignore DISABLE_INSTALL_DEMO_CONFIG, but skip a file that has a line with a security setting.
        if node.package == EngineKind.OPENSEARCH and b"\nplugins.security." not in b"\n" + node.settings_file:
            edit = command(
                "runuser -u {} -- sed -i --follow-symlinks {}", node.config_writer, f"{node.config}/opensearch.yml"
            )
            cleanup.append(f"{edit} -e /^{_DEMO_GUARD}:/d")
            commands.append(f'{edit} -e "1i {_DEMO_GUARD}: true"')
        trap = f"cleanup() {{ {'; '.join(cleanup)}; }}; trap cleanup EXIT"
        commands = ["cd /", trap, *commands, f"DISABLE_INSTALL_DEMO_CONFIG=true {install}"]
        if node.kind != "deb":
            return commands
        remember, restore = manual_upgrade.REMEMBER_HOLD, manual_upgrade.RESTORE_HOLD
        return [command(remember, node.package), *commands, command(restore, node.package)]

    def _iter_plugin_steps(self, target: NodeRelease) -> Iterator[RecoveryStep]:
        node = self._node
        tool = f"{node.home}/bin/{target.engine}-plugin"
        for plugin in list_plugins_to_replace(node, target):
            if not self._is_vendor_package:
                yield steps.make_manual_plugin_step(node, plugin.name, target)
                continue
            remove = command("test ! -e {} || {} remove -- {}", f"{node.home}/plugins/{plugin.name}", tool, plugin.name)
            if is_built_in_plugin(plugin.name, target.image):
                yield self._make_backup_guarded_step(
                    StepKind.PLUGINS, f"Remove {plugin.name}, which {target} includes", [remove]
                )
                continue
            file = manual_upgrade.get_plugin_download_path(plugin.name, target.image)
            download = _format_sudo_script("root", [manual_upgrade.build_plugin_download(plugin.name, target.image)])
            text = f"Download the plugin {plugin.name} for {target} to {file}"
            is_official = manual_upgrade.is_official_plugin(plugin.name)
            yield RecoveryStep(StepKind.DOWNLOAD, node.host, text, (download,) if is_official else ())
            commands = (command("ls {}", file), remove, command("{} install --batch {}", tool, f"file://{file}"))
            yield self._make_backup_guarded_step(StepKind.PLUGINS, f"Replace the plugin {plugin.name}", commands)

    def _iter_jvm_steps(self, target: NodeRelease) -> Iterator[RecoveryStep]:
        """Yield a step that adapts jvm.options to the target release, if necessary.

        The edit works whether or not the package installation has replaced the file. An existing .dpkg-dist file is not
        used, because it could be outdated.
        """
        node = self._node
        if not needs_other_jvm_options(node, target):
            return
        option, obsolete = _AGENT_EDIT if needs_java_agent(target) else _SECURITY_MANAGER_EDIT
        path = f"{node.config}/jvm.options"
        edit = rf'sed -i --follow-symlinks -E -e "\$a {option}" -e "/{obsolete}/d" ' + command("{}", path)
        yield self._make_backup_guarded_step(
            StepKind.CONFIGURE, f"Adapt {path} to {target}", [edit], user=node.config_writer
        )

    def _iter_settings_steps(self, target: NodeRelease) -> Iterator[RecoveryStep]:
        node = self._node
        path = f"{node.config}/{target.engine}.yml"
        removed = list_removed_settings(node, target)
        try:
            change = translate_settings(node.settings_file, *steps.get_source_and_target_releases(node, target))
            commands = build_edit_commands(path, decode_config(node.settings_file), decode_config(change.content))
        except DriverError as error:
            yield RecoveryStep(StepKind.CONFIGURE, node.host, f"Edit {path}: {error.explanation}")
        else:
            if change.content != node.settings_file:
                text = f"Remove or rename {format_names(removed)} in {path}"
                yield self._make_backup_guarded_step(StepKind.CONFIGURE, text, commands, user=node.config_writer)
        if in_unit := [name for name in removed if name not in parse_settings(node.settings_file, path)]:
            text = f"Remove {format_names(in_unit)} from ExecStart= of {node.service}"
            yield RecoveryStep(StepKind.CONFIGURE, node.host, text)

    def _make_start_step(self, target: NodeRelease) -> RecoveryStep:
        """Return the step that starts the unit.

        The step first verifies that the target version and the replaced plugins are installed.
        """
        node = self._node
        commands = [command("ls {}[.-]*", f"{node.home}/lib/{target.engine}-{target.version}")]
        commands += (
            command("ls -d {}", f"{node.home}/plugins/{plugin.name}")
            for plugin in list_plugins_to_replace(node, target)
            if not is_built_in_plugin(plugin.name, target.image)
        )
        if node.is_masked:
            commands.append(command("systemctl unmask {0}; systemctl unmask --runtime {0}", node.service))
        commands += ["systemctl daemon-reload", command("systemctl start {}", node.service)]
        text = f"Start {node.service} with {target}"
        if warning := steps.describe_start_risk(node, target):
            return self._make_backup_guarded_step(StepKind.START, text, commands, warning=warning)
        return RecoveryStep(StepKind.START, node.host, text, (_format_sudo_script("root", commands),))


def _format_sudo_script(user: str, commands: Iterable[str]) -> str:
    """Return a shell command that runs the commands as the given user, stopping at the first failure."""
    sudo = "sudo" if user == "root" else command("sudo -u {}", user)
    return f"{sudo} {command('bash -ec {}', '; '.join(commands))}"
