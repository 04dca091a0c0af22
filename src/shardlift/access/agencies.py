"""Agencies, the named permission profiles that allow specific actions in a project.

A project without agencies accepts any well-formed agency name, because CSS clients send their own. Once a project has
an agency, each request must specify one that exists and allows the requested action.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum

from shardlift.access.audit import note
from shardlift.access.rights import Right, guarded, needs
from shardlift.errors import ShardliftError, UsageError
from shardlift.model import TaskKind
from shardlift.model.task import NEW_IMAGE
from shardlift.store.keys import KeyStore
from shardlift.system.clock import Clock
from shardlift.text.remedy import advise

_NAME = re.compile(r"[A-Za-z0-9_-]{1,64}")


class Action(StrEnum):
    """An action that an agency can allow."""

    UPGRADE = "upgrade"
    AZ_MIGRATE = "az_migrate"
    REPLACE = "replace"
    RESTART = "restart"


ACTION_OF = {
    **dict.fromkeys(NEW_IMAGE, Action.UPGRADE),
    TaskKind.AZ_MIGRATION: Action.AZ_MIGRATE,
    TaskKind.REPLACING: Action.REPLACE,
    TaskKind.REBOOTING: Action.RESTART,
}


@dataclass(frozen=True, slots=True)
class Agency:
    name: str
    actions: tuple[Action, ...]
    created_at: datetime


class AgencyNameError(UsageError):
    """Raised when the project has agencies, but none with the requested name."""


class AgencyDeniedError(ShardliftError):
    """Raised when the agency exists but does not allow the requested action."""

    code = "not_permitted"
    exit_code = 3


@guarded
class Agencies:
    """Service for managing the agencies of all projects."""

    def __init__(self, store: KeyStore, clock: Clock) -> None:
        self._store = store
        self._clock = clock

    @needs(Right.MANAGE_PROJECTS)
    async def create(self, project_id: str, name: str, actions: tuple[str, ...]) -> Agency:
        """Create an agency. Raises UsageError for an invalid name or action, or a duplicate name."""
        if not _NAME.fullmatch(name):
            raise UsageError(
                "an agency name must be 1 to 64 letters, digits, - or _",
                field="name",
                value=name,
                remedy="choose a different name",
            )
        unknown = [action for action in actions if action not in set(Action)]
        if unknown or not actions:
            raise UsageError(
                f"unknown action {unknown[0]!r}" if unknown else "an agency must allow at least one action",
                field="allow",
                value=unknown[0] if unknown else None,
                remedy=f"choose from {', '.join(Action)}",
            )
        note("agency.create", project_id=project_id, subject=name)
        allowed = tuple(action for action in Action if action in actions)
        made = Agency(name, allowed, self._clock.now())
        await self._store.add_agency(project_id, name, allowed, made.created_at)
        return made

    @needs(Right.READ)
    async def list(self, project_id: str) -> tuple[Agency, ...]:
        found = await self._store.agencies(project_id)
        return tuple(
            Agency(name, tuple(Action(action) for action in actions), at) for name, (actions, at) in found.items()
        )

    @needs(Right.MANAGE_PROJECTS)
    async def delete(self, project_id: str, name: str) -> None:
        """Delete an agency, or raise NotFoundError if it does not exist.

        Its tasks keep running. They can be aborted, but not retried.
        """
        note("agency.delete", project_id=project_id, subject=name)
        await self._store.remove_agency(project_id, name)

    @needs(Right.RUN_TASKS)
    async def permit(self, project_id: str, name: str, kind: TaskKind) -> None:
        """Raise AgencyNameError or AgencyDeniedError unless the agency allows this kind of task.

        If the project has no agencies, any name is accepted, including an empty one.
        """
        found = {agency.name: agency for agency in await self.list(project_id)}
        if not found:
            return
        agency = found.get(name)
        if agency is None:
            raise AgencyNameError(
                "this project has no such agency" if name else "the request does not specify an agency",
                field="agency",
                value=name,
                remedy=f"specify one of: {', '.join(found)}",
            )
        action = ACTION_OF[kind]
        if action not in agency.actions:
            raise AgencyDeniedError(
                f"agency {name} does not allow {action}",
                field="agency",
                value=name,
                remedy=advise("specify an agency that does, or create one with `shardlift agency create`"),
            )
