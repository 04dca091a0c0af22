"""Idempotent functions that apply and undo the planned Compose file edits of an upgrade.

Before edits are applied, the intent to apply them is recorded in the project state.
"""

from dataclasses import replace

from shardlift.errors import DriverError
from shardlift.hosts.compose.definitions import list_changed_services
from shardlift.hosts.compose.file_edit import EditConflictError, FileEdit
from shardlift.hosts.compose.image_edits import FinalEdits
from shardlift.hosts.compose.services import Services
from shardlift.hosts.compose.state import ProjectState, Upgrade
from shardlift.messages.formatting import format_names


async def switch_to_new_image(services: Services, service: str) -> None:
    """Write a stopped service's new image and settings to the files. Fails if another service would change."""
    async with services.edit_lock:
        async with services.state.update() as state:
            upgrade = _get_upgrade(state)
            upgrade.switched.add(service)
        if upgrade.is_final:
            return
        plan = upgrade.plans[service]
        before = await services.project.resolve()
        if plan.image.new_image is None and plan.old_image_id:  # without a name, `image prune` would delete it
            await services.images.tag(plan.old_image_id, services.images.get_staging_name(service, "previous"))
        await services.project.rewrite(apply=plan.edits)
        if others := list_changed_services(before, await services.project.resolve()) - {service}:
            await services.project.rewrite(undo=plan.edits)
            raise DriverError(
                f"the edit for {service} would also change {format_names(sorted(others))}",
                remedy="give each service its own image and environment, then try again",
            )
        await services.images.tag(plan.staged, plan.new_image)


async def finalize_files(services: Services) -> None:
    """Replace the per-service image pins with the upgrade's final edits.

    The pins are restored if the edits conflict with the files or change a service unexpectedly.
    """
    async with services.edit_lock:
        async with services.state.update() as state:
            upgrade = _get_upgrade(state)
            upgrade.is_final = bool(upgrade.final.edits)
        if not upgrade.is_final:
            return
        before = await services.project.resolve()
        try:
            await services.project.rewrite(undo=_list_pins(upgrade), apply=upgrade.final.edits)
            if list_changed_services(before, await services.project.resolve()) <= {*upgrade.final.affected}:
                return
        except EditConflictError:
            pass
        await _restore_pins(services, upgrade)
        async with services.state.update() as state:
            state.upgrade = replace(upgrade, is_final=False, final=FinalEdits(obstacle="the files have changed"))


async def switch_to_old_image(services: Services, service: str) -> None:
    """Restore a stopped service's old image and settings in the files. Other services keep the new version."""
    async with services.edit_lock:
        upgrade = _get_upgrade(await services.state.read())
        plan = upgrade.plans[service]
        if upgrade.is_final:
            await _restore_pins(services, upgrade)
            async with services.state.update() as state:
                _get_upgrade(state).is_final = False
        if plan.old_image_id and await services.docker.find_image(plan.old_image_id):
            await services.images.tag(plan.old_image_id, plan.old_image)  # a floating tag may have moved
        await services.project.rewrite(undo=plan.edits)
        async with services.state.update() as state:
            _get_upgrade(state).switched.discard(service)
            _get_upgrade(state).fingerprints.pop(service, None)


async def require_revertible_edits(services: Services, upgrade: Upgrade) -> None:
    """Raise DriverError if the user has edited a line that a rollback must restore."""
    final = upgrade.final.edits if upgrade.is_final else ()
    pins = _list_pins(upgrade)
    await services.project.rewrite(undo=pins, apply=final, dry_run=True)
    await services.project.rewrite(undo=final, apply=pins, dry_run=True)


async def _restore_pins(services: Services, upgrade: Upgrade) -> None:
    await services.project.rewrite(undo=upgrade.final.edits, apply=_list_pins(upgrade))


def _list_pins(upgrade: Upgrade) -> list[FileEdit]:
    return [pin for service in sorted(upgrade.switched) for pin in upgrade.plans[service].image.pins]


def _get_upgrade(state: ProjectState) -> Upgrade:
    if state.upgrade is None:
        raise DriverError("the record of this upgrade is missing on the Docker host", remedy="start a new upgrade")
    return state.upgrade
