"""The commands that recover the nodes of a Compose project."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Iterator, Sequence

from shardlift.diagnosis import steps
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
from shardlift.diagnosis.edit_commands import build_content_check, build_edit_commands, build_sed_command
from shardlift.diagnosis.evidence import NodeRelease
from shardlift.diagnosis.steps import RecoveryStep, StepKind
from shardlift.errors import DriverError
from shardlift.hosts.compose.file_edit import FileEdit
from shardlift.hosts.compose.services import Services
from shardlift.text.formatting import format_names
from shardlift.text.quoting import command
from shardlift.text.remedy import quote_shell_argument

_RECREATION_WARNING = "The new container lacks any files that were added to the old one outside its volumes."
_SHORT_ID = 12


class ComposeRunbook:
    """Builds the recovery steps for the nodes of a Compose project that are down.

    `stamp` is a suffix that makes backup names unique.
    """

    def __init__(self, services: Services, stamp: str) -> None:
        self._services = services
        self._project = services.docker.project
        self._sudo = "sudo " if self._project.sudo else ""
        self._stamp = stamp

    async def list_steps(self, decisions: Sequence[tuple[ContainerEvidence, RecoveryDecision]]) -> list[RecoveryStep]:
        recovery_steps: list[RecoveryStep] = []
        recreated = []
        for node, decision in decisions:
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

    def _iter_preparation_steps(self, node: ContainerEvidence, decision: RecoveryDecision) -> Iterator[RecoveryStep]:
        stop = self._format_docker_command("stop", node.container.name)
        yield RecoveryStep(
            StepKind.STOP, node.host, f"Stop {node.service}, so that Docker does not restart it", (stop,)
        )
        if steps.can_back_up(node):
            backup = _format_script(self._iter_backup_commands(node, decision))
            yield RecoveryStep(StepKind.BACKUP, node.host, steps.describe_backup(node), (backup,))
        for path in node.data_paths:
            if path.foreign_owners and (mount := node.container.find_mount(path.path)):
                user = node.user_options[0].partition("=")[2]
                text = f"If {mount.source} has the data of {node.service}, make the user {user} its owner"
                yield RecoveryStep(StepKind.CONFIGURE, node.host, text)

    def _iter_backup_commands(self, node: ContainerEvidence, decision: RecoveryDecision) -> Iterator[str]:
        def copy(path: str, archive: str) -> str:
            return self._format_docker_command("cp", "-L", f"{node.container.name}:{path}", "-") + f" >{archive}"

        yield from steps.iter_backup_preparation(node, self._get_backup_dir(node))
        for path in node.data_paths if decision.way_out is WayOut.BACK else ():
            yield f"{copy(f'{path.path}/{path.metadata_file}', '/dev/null')} || {steps.DATA_HAS_CHANGED}"
        yield copy(node.config, "config.tar")
        for number, path in enumerate(node.data_paths, 1):
            yield from (copy(f"{path.path}/{entry}", f"data-{number}-{entry}.tar") for entry in path.entries)
        yield f"sync *.tar; touch {steps.BACKUP_MARKER}"

    def _iter_repair_steps(self, node: ContainerEvidence, target: NodeRelease) -> Iterator[RecoveryStep]:
        keystore = f"{node.config}/{target.engine}.keystore"
        if has_unreadable_keystore(node, target) and node.container.find_mount(keystore):
            tool = f"{node.home}/bin/{target.engine}-keystore"
            prompt = ["-it"] if node.keystore and node.keystore.has_password else []
            listing = self._format_volume_script(node, [command("ES_PATH_CONF={} {} list", node.config, tool)], *prompt)
            move = self._format_volume_script(node, [command("mv -n {} {}", keystore, f"{keystore}.{self._stamp}")])
            yield from steps.iter_keystore_steps(node, target, listing, move)
        for path in node.data_paths if needs_legacy_layout(node, target) else ():
            line = self._format_volume_script(node, steps.iter_layout_commands(path))
            text = f"Move the data of {node.service} back to nodes/0, where {target} expects it"
            yield RecoveryStep(StepKind.LAYOUT, node.host, text, (line,), steps.LAYOUT_WARNING)
        for plugin in list_plugins_to_replace(node, target):
            yield steps.make_manual_plugin_step(node, plugin.name, target)
        if needs_other_jvm_options(node, target) and node.container.find_mount(f"{node.config}/jvm.options"):
            text = f"Base the mounted jvm.options of {node.service} on the one in the image of {target}"
            yield RecoveryStep(StepKind.CONFIGURE, node.host, text)
        yield from steps.iter_manual_fixes(node, target)

    def _make_restart_step(self, node: ContainerEvidence, decision: RecoveryDecision) -> RecoveryStep:
        """Return a step that starts the existing container without recreating it, so its version is unchanged."""
        text = f"Start {node.service}"
        if not steps.needs_only_restart(node, decision):
            text += ". If you have changed its definition, recreate it with the same image instead"
        return RecoveryStep(
            StepKind.START, node.host, text, (self._format_docker_command("start", node.container.name),)
        )

    async def _list_recreation_steps(self, targets: Targets) -> list[RecoveryStep]:
        host = self._project.host
        goal = "; ".join(_describe_goal(node, target) for node, target in targets)
        is_downgrade = any(node.installed and target < node.installed for node, target in targets)
        warning = steps.DOWNGRADE_WARNING if is_downgrade else ""
        try:
            plan = await plan_project_edits(self._services.project, targets)
            commands = tuple(self._build_edit(number, edit, targets) for number, edit in enumerate(plan.edits, 1))
        except DriverError as error:
            text = f"Edit the project yourself: {goal}. Shardlift cannot plan that, because {error.message}"
            edit = RecoveryStep(StepKind.INSTALL, host, text, warning=warning)
            return [edit, self._make_recreation_step(targets, ProjectEdits())]
        recovery_steps = (
            [RecoveryStep(StepKind.INSTALL, host, f"Edit the project: {goal}", commands, warning)] if commands else []
        )
        for image in plan.images:
            if await self._services.docker.find_image(image) is None:
                pull = self._format_docker_command("pull", image)
                recovery_steps.append(RecoveryStep(StepKind.DOWNLOAD, host, f"Pull {image}", (pull,)))
        return [*recovery_steps, self._make_recreation_step(targets, plan)]

    def _make_recreation_step(self, targets: Targets, plan: ProjectEdits) -> RecoveryStep:
        """Return a step that recreates and starts the containers.

        The step verifies each container's engine version and data before starting it.
        """
        names = [node.service for node, _ in targets]
        commands = [self._format_backup_check(node for node, _ in targets), command("cd {}", self._project.directory)]
        if plan.built:
            commands.append(self._format_compose_command("build", *plan.built))
        commands.append(self._format_compose_command("up", "--no-start", "--no-deps", *names, *plan.dashboards))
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
        return RecoveryStep(StepKind.START, self._project.host, text, (_format_script(commands),), warning)

    def _build_edit(self, number: int, edit: FileEdit, targets: Targets) -> str:
        for node, _ in targets:
            for mount in node.container.mounts:
                if (mount.kind, mount.source) == ("volume", edit.file.volume):
                    path = posixpath.join(mount.target, edit.file.path)
                    return self._format_volume_script(node, build_edit_commands(path, edit.before, edit.after))
        # Writing in place preserves the owner, and a bind mount of the single file.
        path = str(edit.file)
        copy = self._get_backup_dir(targets[0][0]) + command("/{}", f"{number}-{posixpath.basename(path)}")
        return _format_script(
            (
                self._format_backup_check(node for node, _ in targets),
                f"copy={copy}",
                self._sudo + command("cat {}", path) + ' >"$copy.new"',
                build_content_check('"$copy.new"', edit.before),
                'mv "$copy.new" "$copy"',
                build_sed_command(path, edit.before, edit.after) + ' "$copy" >"$copy.new"',
                self._sudo + command("tee {}", path) + ' <"$copy.new" >/dev/null',
            )
        )

    def _get_backup_dir(self, node: ContainerEvidence) -> str:
        """Return the shell-quoted path of the node's backup directory.

        Backups are kept outside the project directory, which may be a Git checkout or a Docker build context.
        """
        return command("~/{}", f"backup-{node.container.name}-{self._stamp}")

    def _format_backup_check(self, nodes: Iterable[ContainerEvidence]) -> str:
        return " ".join(("ls", *(f"{self._get_backup_dir(node)}/{steps.BACKUP_MARKER}" for node in nodes)))

    def _format_volume_script(self, node: ContainerEvidence, commands: Iterable[str], *more: str) -> str:
        container = node.container
        image = container.image_id.removeprefix("sha256:")[:_SHORT_ID]
        options = ("--rm", "--network=none", f"--volumes-from={container.name}", *node.user_options, "--entrypoint=sh")
        run = self._format_docker_command("run", *more, *options, image, "-ec", "; ".join(commands))
        return f"{self._format_backup_check([node])} && {run}"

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


def _iter_expected_files(node: ContainerEvidence, target: NodeRelease) -> Iterator[str]:
    """Yield the paths that must exist in a recreated container before it is started.

    The engine JAR confirms the version. The node metadata files confirm that the data is mounted, since edited Compose
    files could give the container an empty volume.
    """
    yield f"{node.home}/lib/{target.engine}-{target.version}.jar"
    for path in node.data_paths:
        directory = f"{path.path}/nodes/0" if path.has_flat_layout and needs_legacy_layout(node, target) else path.path
        yield f"{directory}/{path.metadata_file}"


def _describe_goal(node: ContainerEvidence, target: NodeRelease) -> str:
    settings = format_names(list_removed_settings(node, target))
    return f"run {node.service} with {target}" + (f" and without {settings}" if settings else "")


def _format_script(commands: Iterable[str]) -> str:
    return command("bash -ec {}", "; ".join(commands))
