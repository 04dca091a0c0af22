"""Planning of the file edits that switch a Compose project's services to their target releases.

This module does not modify any files.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from shardlift.diagnosis.compose_nodes import ContainerEvidence
from shardlift.diagnosis.steps import get_source_and_target_releases
from shardlift.errors import DriverError
from shardlift.hosts.compose.dashboards import is_known_dashboards_service, list_dashboards
from shardlift.hosts.compose.definitions import list_changed_services
from shardlift.hosts.compose.file_edit import File, FileEdit
from shardlift.hosts.compose.image_edits import ImageChange, plan_image_change
from shardlift.hosts.compose.project import Model, ProjectFiles, Sources
from shardlift.hosts.compose.settings_edits import translate_node_settings
from shardlift.hosts.compose.version_edits import plan_version_source_edits
from shardlift.releases.engine_release import EngineRelease

Targets = Sequence[tuple[ContainerEvidence, EngineRelease]]


@dataclass(frozen=True, slots=True)
class ProjectEdits:
    """The planned changes to a Compose project, with one edit per file.

    `images` lists the images that the nodes need after the edits.
    `services_to_build` lists the services whose images must be built instead of pulled.
    `dashboards` lists the Kibana or Dashboards services whose version changes along with the nodes.
    """

    edits: tuple[FileEdit, ...] = ()
    images: tuple[str, ...] = ()
    services_to_build: tuple[str, ...] = ()
    dashboards: tuple[str, ...] = ()


async def plan_project_edits(project: ProjectFiles, targets: Targets) -> ProjectEdits:
    """Plan the file edits that switch each node to its target release.

    Raises DriverError if the Compose files cannot be resolved, or cannot be edited without affecting other services.
    """
    sources = await project.load()
    changes = {}
    edits: list[FileEdit] = []
    for node, target in targets:
        if node.service not in sources.services:
            raise DriverError(f"the Compose files no longer define {node.service}", remedy="restore its definition")
        source, release = get_source_and_target_releases(node, target)
        settings = await translate_node_settings(
            project, sources, node.container, node.config, node.settings_file, source=source, target=release
        )
        edits += settings.edits
        # This also pins the installed release, in case its tag has moved or the file has been edited since.
        installed = node.installed or target
        changes[node.service] = plan_image_change(sources, node.service, str(installed.version), str(target.version))
    image_edits, dashboards = await _plan_image_edits(project, sources, changes, targets)
    return ProjectEdits(
        _merge_edits((*edits, *image_edits)),
        images=tuple(
            dict.fromkeys(change.new_image for change in changes.values() if change.new_image and not change.builds)
        ),
        services_to_build=tuple(service for service, change in changes.items() if change.builds),
        dashboards=dashboards,
    )


async def _plan_image_edits(
    project: ProjectFiles, sources: Sources, changes: dict[str, ImageChange], targets: Targets
) -> tuple[Sequence[FileEdit], tuple[str, ...]]:
    """Return the image version edits, and the names of the Dashboards services that they also affect.

    A shared version variable is edited only if that affects no other service, such as an already upgraded node.
    Otherwise each service's image is pinned individually.
    """
    needed = {
        name: change for name, change in changes.items() if any(value.old != value.new for value in change.values)
    }
    pins = [pin for change in needed.values() for pin in change.pins]
    has_one_target = len({target for _, target in targets}) == 1
    if not has_one_target or not (shared := plan_version_source_edits(sources, needed)):
        return pins, ()
    model = await project.preview(apply=shared)
    others = list_changed_services(sources.model, model) - changes.keys()
    candidates = list_dashboards(sources, targets[0][1].engine)
    dashboards = {name for name in candidates if is_known_dashboards_service(name, sources.services[name])}
    if others <= dashboards and _has_new_images(model, changes):
        return shared, tuple(sorted(others))
    return pins, ()


def _has_new_images(model: Model, changes: dict[str, ImageChange]) -> bool:
    return all(change.apply_to(model["services"][name]) == model["services"][name] for name, change in changes.items())


def _merge_edits(edits: Sequence[FileEdit]) -> tuple[FileEdit, ...]:
    merged: dict[File, FileEdit] = {}
    for edit in edits:
        earlier = merged.get(edit.file)
        merged[edit.file] = FileEdit(edit.file, earlier.before, edit.apply(earlier.after)) if earlier else edit
    return tuple(edit for edit in merged.values() if edit.before != edit.after)
