"""Agencies: named permission profiles that allow specific actions in a project.

Clients of Huawei's Cloud Search Service (CSS) send agency names of their own, so a project without agencies accepts any
well-formed name. Once a project has an agency, each request must specify one that exists and allows the requested
action.
"""

import re
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.errors import ShardliftError, UsageError
from shardlift.messages.remedy import advise
from shardlift.model import TaskKind
from shardlift.model.task import IMAGE_CHANGING_KINDS
from shardlift.store.keys import KeyStore
from shardlift.timing.clock import Clock

_NAME_PATTERN = re.compile(r"[A-Za-z0-9_-]{1,64}")


class AgencyAction(StrEnum):
    """An action that an agency can allow."""

    UPGRADE = "upgrade"
    AZ_MIGRATE = "az_migrate"
    REPLACE = "replace"
    RESTART = "restart"


ACTION_BY_TASK_KIND = {
    **dict.fromkeys(IMAGE_CHANGING_KINDS, AgencyAction.UPGRADE),
    TaskKind.AZ_MIGRATION: AgencyAction.AZ_MIGRATE,
    TaskKind.REPLACING: AgencyAction.REPLACE,
    TaskKind.REBOOTING: AgencyAction.RESTART,
}


@dataclass(frozen=True, slots=True)
class Agency:
    name: str
    actions: tuple[AgencyAction, ...]
    created_at: datetime


class AgencyNameError(UsageError):
    """Raised when the project has agencies, but none with the requested name."""


class AgencyDeniedError(ShardliftError):
    """Raised when the agency exists but does not allow the requested action."""

    code = "not_permitted"
    exit_code = 3


@deny_by_default
class AgencyService:
    """Service for managing the agencies of all projects."""

    def __init__(self, store: KeyStore, clock: Clock) -> None:
        self._store = store
        self._clock = clock

    @needs_permission(Permission.MANAGE_PROJECTS)
    async def create(self, project_id: str, name: str, actions: tuple[str, ...]) -> Agency:
        """Create an agency. Raises UsageError for an invalid name or action, or a duplicate name."""
        if not _NAME_PATTERN.fullmatch(name):
            raise UsageError(
                "an agency name must be 1 to 64 letters, digits, - or _",
                field="name",
                value=name,
                remedy="choose a different name",
            )
        unknown = [action for action in actions if action not in set(AgencyAction)]
        if unknown or not actions:
            raise UsageError(
                f"unknown action {unknown[0]!r}" if unknown else "an agency must allow at least one action",
                field="allow",
                value=unknown[0] if unknown else None,
                remedy=f"choose from {', '.join(AgencyAction)}",
            )
        set_audit_action("agency.create", project_id=project_id, subject=name)
        allowed = tuple(action for action in AgencyAction if action in actions)
        agency = Agency(name, allowed, self._clock.now())
        await self._store.add_agency(project_id, name, allowed, agency.created_at)
        return agency

    @needs_permission(Permission.READ)
    async def list(self, project_id: str) -> tuple[Agency, ...]:
        agencies = await self._store.list_agencies(project_id)
        return tuple(
            Agency(name, tuple(AgencyAction(action) for action in actions), at)
            for name, (actions, at) in agencies.items()
        )

    @needs_permission(Permission.MANAGE_PROJECTS)
    async def delete(self, project_id: str, name: str) -> None:
        """Delete an agency, or raise NotFoundError if it does not exist.

        Its tasks keep running. They can be aborted, but not retried.
        """
        set_audit_action("agency.delete", project_id=project_id, subject=name)
        await self._store.remove_agency(project_id, name)

    @needs_permission(Permission.RUN_TASKS)
    async def authorize_task(self, project_id: str, name: str, kind: TaskKind) -> None:
        """Raise AgencyNameError or AgencyDeniedError unless the agency allows this kind of task.

        If the project has no agencies, any name is accepted, including an empty one.
        """
        agencies = {agency.name: agency for agency in await self.list(project_id)}
        if not agencies:
            return
        agency = agencies.get(name)
        if agency is None:
            raise AgencyNameError(
                "this project has no such agency" if name else "the request does not specify an agency",
                field="agency",
                value=name,
                remedy=f"specify one of: {', '.join(agencies)}",
            )
        action = ACTION_BY_TASK_KIND[kind]
        if action not in agency.actions:
            raise AgencyDeniedError(
                f"agency {name} does not allow {action}",
                field="agency",
                value=name,
                remedy=advise("specify an agency that does, or create one with `shardlift agency create`"),
            )
