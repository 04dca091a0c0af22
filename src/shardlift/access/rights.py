"""Permission checks: each service method declares the permission that its caller must have.

The native API, the CSS API and the web UI only identify the caller (`identify`) and declare which service method a
route calls (`serves`). A method that declares no permission is restricted to the owner of the state directory, so a
forgotten declaration exposes nothing.

Code that runs without a caller needs no permission. This includes the runner, because tasks and jobs are authorized
when they are stored.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from enum import Enum, IntEnum, unique
from functools import wraps
from typing import ParamSpec, TypeVar

from shardlift.errors import NotPermittedError
from shardlift.text.remedy import advise

P = ParamSpec("P")
T = TypeVar("T")


class Level(IntEnum):
    """A caller's access level. Each level includes the permissions of all lower levels."""

    ANYBODY = 0
    GUEST = 1
    VIEWER = 2
    PROJECT = 3
    ADMINISTRATOR = 4
    OWNER = 5

    def has(self, right: Right) -> bool:
        return self >= right.level


@unique
class Right(Enum):
    """A permission with its minimum access level and description, as listed in docs/security.md."""

    SIGN_IN = Level.ANYBODY, "sign in"
    READ_DOCUMENTATION = Level.ANYBODY, "read the API documentation"
    SEE = Level.GUEST, "view clusters and tasks"
    CHECK = Level.GUEST, "check and plan upgrades"
    SIGN_OUT = Level.GUEST, "sign out"
    READ = Level.VIEWER, "read the whole project through the API"
    SHARE = Level.VIEWER, "share the web UI"
    OPEN_PAGE = Level.PROJECT, "open the rest of the web UI"
    RUN_TASKS = Level.PROJECT, "run tasks"
    REPAIR = Level.PROJECT, "repair clusters"
    TAKE_SNAPSHOTS = Level.PROJECT, "take, restore and delete snapshots"
    ADD_FAULTS = Level.PROJECT, "add faults"
    MANAGE_PROJECTS = Level.ADMINISTRATOR, "manage projects, keys and agencies"
    CREATE_CLUSTERS = Level.ADMINISTRATOR, "create and delete local clusters"
    PULL_IMAGES = Level.ADMINISTRATOR, "pull images"
    ROLL_BACK = Level.ADMINISTRATOR, "roll back an upgrade"
    OVERWRITE = Level.ADMINISTRATOR, "replace indices or the global state in a restore"
    REBUILD_INDICES = Level.ADMINISTRATOR, "rebuild indices"
    FOLLOW_OPERATIONS = Level.ADMINISTRATOR, "follow and abort operations"
    VERIFY_AUDIT = Level.ADMINISTRATOR, "verify the audit log"
    CHECK_BY_URL = Level.OWNER, "check by URL"
    ADOPT = Level.OWNER, "adopt, inspect and forget clusters"
    NAME_PROGRAMS = Level.OWNER, "specify hosts, programs, scripts and hooks"
    COMPARE = Level.OWNER, "compare responses, and view their values"
    ADD_IMAGES = Level.OWNER, "add images"
    MANAGE_MASTER_KEY = Level.OWNER, "manage the master key"
    # Not in the documented table: internal calls, and methods that declare no permission.
    INTERNAL = Level.OWNER, "run the server's background work"
    UNNAMED = Level.OWNER, "send a request that declares no permission"

    def __init__(self, level: Level, allows: str) -> None:
        self.level = level
        self.allows = allows


# For each level that a caller can lack: who has that level, and how to obtain it.
_REFUSALS = {
    Level.GUEST: ("a signed-in user", "sign in"),
    Level.VIEWER: ("a key or an operator", "sign in with a key, or ask an administrator for the operator role"),
    Level.PROJECT: (
        "an operator",
        "use a key that was created without --viewer, or ask an administrator for the operator role",
    ),
    Level.ADMINISTRATOR: (
        "an administrator",
        advise("ask an administrator, or use an administrator key; `shardlift credentials` on the server shows one"),
    ),
    Level.OWNER: (
        "the owner of the state directory",
        advise("run the command, or `shardlift open`, on the server, as the user that runs it"),
    ),
}
_RIGHT = "shardlift_right"  # the function attribute that stores the required permission

_level: ContextVar[Level | None] = ContextVar("shardlift_level", default=None)


@contextmanager
def calling(level: Level = Level.ANYBODY) -> Iterator[None]:
    """Enforce the given access level in this context, including background tasks that outlive it."""
    token = _level.set(level)
    try:
        yield
    finally:
        _level.reset(token)


def identify(level: Level) -> None:
    """Set the authenticated caller's access level until the `calling` context exits."""
    _level.set(level)


def may(right: Right) -> bool:
    """Return whether the current caller has the permission. Always true if there is no caller."""
    level = _level.get()
    return level is None or level.has(right)


def require(right: Right, wish: str = "") -> None:
    """Raise NotPermittedError unless the current caller has the permission.

    `wish` replaces the permission's description in the error message.
    """
    if not may(right):
        who, remedy = _REFUSALS[right.level]
        looks = "you have read-only access: " if _level.get() in {Level.GUEST, Level.VIEWER} else ""
        raise NotPermittedError(f"{looks}only {who} can {wish or right.allows}", remedy=remedy)


def needs(right: Right) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Return a decorator that checks the caller's permission before a service method runs."""

    def guard(request: Callable[P, T]) -> Callable[P, T]:
        @wraps(request)
        def checked(*args: P.args, **kwargs: P.kwargs) -> T:
            require(right)
            return request(*args, **kwargs)

        setattr(checked, _RIGHT, right)
        return checked

    return guard


def guarded(part: type[T]) -> type[T]:
    """Restrict each public method of a service class to the owner, unless it declares a permission."""
    for name, method in list(vars(part).items()):
        if inspect.isfunction(method) and not name.startswith("_") and not hasattr(method, _RIGHT):
            setattr(part, name, needs(Right.UNNAMED)(method))
    return part


def serves(request: Callable[..., object] | Right) -> Callable[[T], T]:
    """Return a decorator that makes a route require the same permission as a service method.

    A read-only route passes a permission instead. An unauthorized caller then gets a 403 before the route reads the
    body or looks up a cluster; a 400 or 404 would reveal what exists.
    """

    def mark(route: T) -> T:
        setattr(route, _RIGHT, request if isinstance(request, Right) else right_of(request))
        return route

    return mark


def right_of(request: object) -> Right:
    """Return the permission that a service method or route requires."""
    return getattr(request, _RIGHT, Right.UNNAMED)
