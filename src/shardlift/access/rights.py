"""Rights: each request of the service names the one that it needs, and refuses a caller who lacks it.

The native API, CSS and the page only say who the caller is (`identify`), and which request a route is for (`serves`).
What names no right is only for the owner of the home, so forgetting one opens nothing.

Work without a caller needs no right. The runner has none: a task or a job was checked when it was stored.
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
    """How much a caller may do. Each level includes those before it."""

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
    """The table of docs/security.md: the lowest level that has each right, and what it allows."""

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
    # Not in the table: what only the process itself calls, and what has forgotten its right.
    INTERNAL = Level.OWNER, "run the server's background work"
    UNNAMED = Level.OWNER, "send a request that declares no permission"

    def __init__(self, level: Level, allows: str) -> None:
        self.level = level
        self.allows = allows


# For each level that a caller can lack: who has it, and how to get it.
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
_RIGHT = "shardlift_right"  # the attribute of a function that has its right

_level: ContextVar[Level | None] = ContextVar("shardlift_level", default=None)


@contextmanager
def calling(level: Level = Level.ANYBODY) -> Iterator[None]:
    """Let all work in this context have a caller, also work that goes on in the background afterwards."""
    token = _level.set(level)
    try:
        yield
    finally:
        _level.reset(token)


def identify(level: Level) -> None:
    """Note the level that the caller has proven. It counts until `calling` ends."""
    _level.set(level)


def may(right: Right) -> bool:
    """Return whether the caller has this right. Work without a caller has all."""
    level = _level.get()
    return level is None or level.has(right)


def require(right: Right, wish: str = "") -> None:
    """Raise NotPermittedError unless the caller has this right. `wish`: replaces its words in the message."""
    if not may(right):
        who, remedy = _REFUSALS[right.level]
        looks = "you have read-only access: " if _level.get() in {Level.GUEST, Level.VIEWER} else ""
        raise NotPermittedError(f"{looks}only {who} can {wish or right.allows}", remedy=remedy)


def needs(right: Right) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Let a request of the service refuse callers without this right, before it does anything."""

    def guard(request: Callable[P, T]) -> Callable[P, T]:
        @wraps(request)
        def checked(*args: P.args, **kwargs: P.kwargs) -> T:
            require(right)
            return request(*args, **kwargs)

        setattr(checked, _RIGHT, right)
        return checked

    return guard


def guarded(part: type[T]) -> type[T]:
    """Close each public method of a part of the service that names no right."""
    for name, method in list(vars(part).items()):
        if inspect.isfunction(method) and not name.startswith("_") and not hasattr(method, _RIGHT):
            setattr(part, name, needs(Right.UNNAMED)(method))
    return part


def serves(request: Callable[..., object] | Right) -> Callable[[T], T]:
    """Say which request of the service a route is for. A route that only shows something names a right instead.

    So a caller who may not send that request gets 403 before the route reads a body or looks for a cluster. A 400 or a
    404 would show them what exists.
    """

    def mark(route: T) -> T:
        setattr(route, _RIGHT, request if isinstance(request, Right) else right_of(request))
        return route

    return mark


def right_of(request: object) -> Right:
    """Return the right that a request of the service or a route needs."""
    return getattr(request, _RIGHT, Right.UNNAMED)
