"""The commands that recover the nodes of a Compose project."""

import posixpath
from collections.abc import Iterable, Iterator, Sequence

from shardlift.diagnosis import steps
from shardlift.diagnosis.backups import DATA_HAS_CHANGED, BackupPlan
from shardlift.diagnosis.compatibility import (
    has_unreadable_keystore,
    list_plugins_to_replace,
    list_removed_settings,
    needs_legacy_layout,
    needs_other_jvm_options,
)
from shardlift.diagnosis.compose_edits import ProjectEdits, Targets, plan_project_edits
from shardlift.diagnosis.compose_nodes import ContainerEvidence
from shardlift.diagnosis.decisions import RecoveryDecision, WayOut
from shardlift.diagnosis.edit_commands import build_edit_commands
from shardlift.diagnosis.progress import list_unrestored_keystores
from shardlift.diagnosis.steps import DiagnosisStep, StepKind
from shardlift.errors import DriverError
from shardlift.hosts.compose.file_edit import FileEdit
from shardlift.hosts.compose.services import Services
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import command
from shardlift.messages.remedy import quote_shell_argument
from shardlift.messages.scripts import build_script, comment
from shardlift.releases.engine_release import EngineRelease

_RECREATION_WARNING = "The new container lacks any files that were added to the old one outside its volumes."
_SHORT_ID = 12


class ComposeRunbook:
    """Builds the recovery steps for the nodes of a Compose project that are down.

    `backup_suffix` is a suffix that makes backup names unique.
    """

    def __init__(self, services: Services, backup_suffix: str) -> None:
        self._services = services
        self._project = services.docker.project
        self._sudo = "sudo " if self._project.sudo else ""
        self._stamp = backup_suffix
        self._backups: dict[str, BackupPlan] = {}

    async def list_steps(self, decisions: Sequence[tuple[ContainerEvidence, RecoveryDecision]]) -> list[DiagnosisStep]:
        recovery_steps: list[DiagnosisStep] = []
        recreated = []
        for node, decision in decisions:
            # The project directory is no place for a backup, because it may be a Git checkout or a build context.
            prefix = command("~/{}", f"backup-{node.container.name}")
            self._backups[node.container.name] = BackupPlan(node, decision, prefix, self._stamp)
            if not steps.needs_only_restart(node, decision):
                recovery_steps += self._iter_preparation_steps(node, decision)
            if (target := decision.target) is None:
                continue
            recovery_steps += self._iter_repair_steps(node, target)
            if target == node.installed == node.written_by and not list_removed_settings(node, target):
                recovery_steps.append(self._make_restart_step(node, decision))
            else:
                recreated.append((node, target))
        return recovery_steps + (await self._list_recreation_steps(recreated) if recreated else [])

    def _iter_preparation_steps(self, node: ContainerEvidence, decision: RecoveryDecision) -> Iterator[DiagnosisStep]:
        stop = self._format_docker_command("stop", node.container.name)
        yield DiagnosisStep(
            StepKind.STOP, node.host, f"Stop {node.service}, so that Docker does not restart it", (stop,)
        )
        if (backup := self._backups[node.container.name]).is_possible:
            script = build_script(self._iter_backup_commands(node, decision))
            yield DiagnosisStep(StepKind.BACKUP, node.host, backup.describe(), (script,))
        for name in node.unreadable_files:
            text = f"Let the engine's user read {node.config}/{name} in {node.service}"
            yield DiagnosisStep(StepKind.CONFIGURE, node.host, text)
        for path in node.data_paths:
            if path.foreign_owners and (mount := node.container.find_mount(path.path)):
                user = node.user_options[0].partition("=")[2]
                text = f"If {mount.source} has the data of {node.service}, make the user {user} its owner"
                yield DiagnosisStep(StepKind.CONFIGURE, node.host, text)

    def _iter_backup_commands(self, node: ContainerEvidence, decision: RecoveryDecision) -> Iterator[str]:
        def copy(path: str) -> str:
            return self._format_docker_command("cp", "-L", f"{node.container.name}:{path}", "-")

        backup = self._backups[node.container.name]
        inspect = self._format_docker_command("inspect", node.container.name)
        yield f'test $({inspect} -f "{{{{.State.Running}}}}") = false || fail "stop the node first"'
        for path in node.data_paths if decision.way_out is WayOut.BACK else ():
            yield f"{copy(f'{path.path}/{path.metadata_file}')} >/dev/null || {DATA_HAS_CHANGED}"
        data = {
            f"data-{number}-{entry}.tar": copy(f"{path.path}/{entry}")
            for number, path in enumerate(node.data_paths, 1)
            for entry in path.entries
        }
        yield from backup.iter_commands({backup.config_archive: copy(node.config)}, data)

    def _iter_keystore_steps(self, node: ContainerEvidence, target: EngineRelease) -> Iterator[DiagnosisStep]:
        keystore = f"{node.config}/{target.engine}.keystore"
        if has_unreadable_keystore(node, target) and node.container.find_mount(keystore):
            listing = command(
                "as_engine ES_PATH_CONF={} {} list", node.config, f"{node.home}/bin/{target.engine}-keystore"
            )
            move = command("as_engine mv -n {} {}", keystore, f"{keystore}.{self._stamp}")
            prompt = ["-it"] if node.keystore and node.keystore.has_password else []
            scripts = self._format_volume_script(node, [listing], *prompt), self._format_volume_script(node, [move])
            yield from steps.iter_keystore_steps(node, target, *scripts)
            yield steps.make_manual_secrets_step(node, target, self._stamp)
        for old in list_unrestored_keystores(node, target):
            yield steps.make_manual_secrets_step(node, target, old.backup_suffix)

    def _iter_repair_steps(self, node: ContainerEvidence, target: EngineRelease) -> Iterator[DiagnosisStep]:
        yield from self._iter_keystore_steps(node, target)
        for path in node.data_paths if needs_legacy_layout(node, target) else ():
            line = self._format_volume_script(node, steps.iter_layout_commands(path))
            text = f"Move the data of {node.service} back to nodes/0, where {target} expects it"
            yield DiagnosisStep(StepKind.LAYOUT, node.host, text, (line,), steps.LAYOUT_WARNING)
        for plugin in list_plugins_to_replace(node, target):
            yield steps.make_manual_plugin_step(node, plugin.name, target)
        if needs_other_jvm_options(node, target) and node.container.find_mount(f"{node.config}/jvm.options"):
            text = f"Base the mounted jvm.options of {node.service} on the one in the image of {target}"
            yield DiagnosisStep(StepKind.CONFIGURE, node.host, text)
        yield from steps.iter_manual_fixes(node, target)

    def _make_restart_step(self, node: ContainerEvidence, decision: RecoveryDecision) -> DiagnosisStep:
        """Return a step that starts the existing container without recreating it, so its version is unchanged."""
        text = f"Start {node.service}"
        if not steps.needs_only_restart(node, decision):
            text += ". If you have changed its definition, recreate it with the same image instead"
        return DiagnosisStep(
            StepKind.START, node.host, text, (self._format_docker_command("start", node.container.name),)
        )

    async def _list_recreation_steps(self, targets: Targets) -> list[DiagnosisStep]:
        host = self._project.host
        target = "; ".join(_describe_goal(node, target) for node, target in targets)
        is_downgrade = any(node.installed and target < node.installed for node, target in targets)
        warning = steps.DOWNGRADE_WARNING if is_downgrade else ""
        try:
            plan = await plan_project_edits(self._services.project, targets)
            commands = [line for edit in plan.edits for line in self._iter_edit_commands(edit, targets)]
        except DriverError as error:
            text = f"Edit the project yourself: {target}. Shardlift cannot plan that, because {error.message}"
            edit = DiagnosisStep(StepKind.INSTALL, host, text, warning=warning)
            return [edit, self._make_recreation_step(targets, ProjectEdits())]
        recovery_steps = []
        if commands:
            script = build_script((*self._list_backup_checks(targets), *commands))
            recovery_steps.append(
                DiagnosisStep(StepKind.INSTALL, host, f"Edit the project: {target}", (script,), warning)
            )
        for image in plan.images:
            if await self._services.docker.find_image(image) is None:
                pull = self._format_docker_command("pull", image)
                recovery_steps.append(DiagnosisStep(StepKind.DOWNLOAD, host, f"Pull {image}", (pull,)))
        return [*recovery_steps, self._make_recreation_step(targets, plan)]

    def _make_recreation_step(self, targets: Targets, plan: ProjectEdits) -> DiagnosisStep:
        """Return a step that recreates and starts the containers.

        The step verifies each container's engine version and data before starting it.
        """
        names = [node.service for node, _ in targets]
        commands = [*self._list_backup_checks(targets), command("cd {}", self._project.directory)]
        if plan.services_to_build:
            commands.append(self._format_compose_command("build", *plan.services_to_build))
        commands.append(self._format_compose_command("up", "--no-start", "--no-deps", *names, *plan.dashboards))
        commands.append(comment("Check the version and the data of each new container."))
        for node, target in targets:
            files = (f"{node.container.name}:{path}" for path in _iter_expected_files(node, target))
            commands += (self._format_docker_command("cp", file, "-") + " >/dev/null" for file in files)
        commands.append(
            self._format_compose_command("up", "--detach", "--no-deps", "--no-recreate", *names, *plan.dashboards)
        )
        text = f"Recreate and start {', '.join((*names, *plan.dashboards))}"
        if self._project.variables:
            text += f". First export {', '.join(self._project.variables)}"
        risks = dict.fromkeys(steps.describe_start_risk(node, target) for node, target in targets)
        warning = " ".join(filter(None, (*risks, _RECREATION_WARNING)))
        return DiagnosisStep(StepKind.START, self._project.host, text, (build_script(commands),), warning)

    def _iter_edit_commands(self, edit: FileEdit, targets: Targets) -> Iterator[str]:
        for node, _ in targets:
            for mount in node.container.mounts:
                if (mount.kind, mount.source) == ("volume", edit.file.volume):
                    path = posixpath.join(mount.target, edit.file.path)
                    yield self._define_volume_access(node)
                    yield from build_edit_commands(path, edit.before, edit.after, "as_engine ")
                    return
        # A bind mount of the single file gets the new file when its container starts.
        *checks, change = build_edit_commands(str(edit.file), edit.before, edit.after, self._sudo)
        yield from checks
        yield f'{self._sudo}cp --backup=numbered "$file" {self._backups[targets[0][0].container.name].directory}/'
        yield change

    def _list_backup_checks(self, targets: Targets) -> list[str]:
        return [self._backups[node.container.name].build_check() for node, _ in targets]

    def _format_volume_script(self, node: ContainerEvidence, commands: Iterable[str], *options: str) -> str:
        check = self._backups[node.container.name].build_check()
        return build_script((self._define_volume_access(node, *options), check, *commands))

    def _define_volume_access(self, node: ContainerEvidence, *more: str) -> str:
        """Define the shell function `as_engine`, which runs a command on the node's volumes."""
        container = node.container
        image = container.image_id.removeprefix("sha256:")[:_SHORT_ID]
        options = ("--rm", "--network=none", f"--volumes-from={container.name}", *node.user_options, "--entrypoint=env")
        return f'as_engine() {{ {self._format_docker_command("run", *more, *options, image)} "$@"; }}'

    def _format_compose_command(self, *arguments: str) -> str:
        """Return a Compose command for the project's directory, with the files that created the containers."""
        project = self._project
        options = ["-p", project.name]
        if project.files and posixpath.dirname(project.files[0]) != project.directory:
            options += ["--project-directory", "."]
        for option, paths in (("-f", project.files), ("--env-file", project.env_files)):
            for path in paths:
                options += [option, path.removeprefix(f"{project.directory}/")]
        line = self._format_docker_command("compose", *options, *arguments)
        if project.sudo and project.variables:
            return line.replace("sudo", command("sudo --preserve-env={}", ",".join(project.variables)), 1)
        return line

    def _format_docker_command(self, *arguments: str) -> str:
        return self._sudo + " ".join(("docker", *map(quote_shell_argument, arguments)))


def _iter_expected_files(node: ContainerEvidence, target: EngineRelease) -> Iterator[str]:
    """Yield the paths that must exist in a recreated container before it is started.

    The engine JAR confirms the version. The node metadata files confirm that the data is mounted, since edited Compose
    files could give the container an empty volume.
    """
    yield f"{node.home}/lib/{target.engine}-{target.version}.jar"
    yield from steps.iter_metadata_files(node, target)


def _describe_goal(node: ContainerEvidence, target: EngineRelease) -> str:
    settings = format_names(list_removed_settings(node, target))
    return f"run {node.service} with {target}" + (f" and without {settings}" if settings else "")
