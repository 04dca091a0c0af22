"""Permission checks: each service method declares the permission that its caller must have.

The native API, the CSS API and the web UI only identify the caller (`set_access_level`) and declare which service
method a route calls (`authorize_as`). A method that declares no permission is restricted to the owner of the state
directory, so a forgotten declaration exposes nothing.

Code that runs without a caller needs no permission. This includes the runner, because tasks and jobs are authorized
when they are stored.
"""

import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from enum import Enum, IntEnum, unique
from functools import wraps

from shardlift.errors import NotPermittedError
from shardlift.messages.remedy import advise


class AccessLevel(IntEnum):
    """A caller's access level. Each level includes the permissions of all lower levels."""

    ANYBODY = 0
    GUEST = 1
    VIEWER = 2
    PROJECT = 3
    ADMINISTRATOR = 4
    OWNER = 5

    def has_permission(self, permission: Permission) -> bool:
        return self >= permission.level


@unique
class Permission(Enum):
    """A permission with its minimum access level and description, as listed in docs/security.md."""

    SIGN_IN = AccessLevel.ANYBODY, "sign in"
    READ_DOCUMENTATION = AccessLevel.ANYBODY, "read the API documentation"
    SEE = AccessLevel.GUEST, "view clusters and tasks"
    CHECK = AccessLevel.GUEST, "check and plan upgrades"
    SIGN_OUT = AccessLevel.GUEST, "sign out"
    READ = AccessLevel.VIEWER, "read the whole project through the API"
    SHARE = AccessLevel.VIEWER, "share the web UI"
    OPEN_PAGE = AccessLevel.PROJECT, "open the rest of the web UI"
    RUN_TASKS = AccessLevel.PROJECT, "run tasks"
    REPAIR = AccessLevel.PROJECT, "repair clusters"
    TAKE_SNAPSHOTS = AccessLevel.PROJECT, "take, restore and delete snapshots"
    ADD_FAULTS = AccessLevel.PROJECT, "add faults"
    MANAGE_PROJECTS = AccessLevel.ADMINISTRATOR, "manage projects, keys and agencies"
    CREATE_CLUSTERS = AccessLevel.ADMINISTRATOR, "create and delete local clusters"
    PULL_IMAGES = AccessLevel.ADMINISTRATOR, "pull images"
    ROLL_BACK = AccessLevel.ADMINISTRATOR, "roll back an upgrade"
    IGNORE_RULES = AccessLevel.ADMINISTRATOR, "ignore a rule"
    OVERWRITE = AccessLevel.ADMINISTRATOR, "replace indices or the global state in a restore"
    REBUILD_INDICES = AccessLevel.ADMINISTRATOR, "rebuild indices"
    FOLLOW_OPERATIONS = AccessLevel.ADMINISTRATOR, "follow and abort operations"
    VERIFY_AUDIT = AccessLevel.ADMINISTRATOR, "verify the audit log"
    CHECK_BY_URL = AccessLevel.OWNER, "check by URL"
    ADOPT = AccessLevel.OWNER, "adopt, inspect, diagnose and forget clusters"
    NAME_PROGRAMS = AccessLevel.OWNER, "specify hosts, programs, scripts and hooks"
    COMPARE = AccessLevel.OWNER, "compare responses, and view their values"
    ADD_IMAGES = AccessLevel.OWNER, "add images"
    MANAGE_MASTER_KEY = AccessLevel.OWNER, "manage the master key"
    # Not in the documented table: internal calls, and methods that declare no permission.
    INTERNAL = AccessLevel.OWNER, "run the server's background work"
    UNNAMED = AccessLevel.OWNER, "send a request that declares no permission"

    def __init__(self, level: AccessLevel, allows: str) -> None:
        self.level = level
        self.allows = allows


# For each level that a caller can lack: who has that level, and how to obtain it.
_DENIAL_HINTS = {
    AccessLevel.GUEST: ("a signed-in user", "sign in"),
    AccessLevel.VIEWER: ("a key or an operator", "sign in with a key, or ask an administrator for the operator role"),
    AccessLevel.PROJECT: (
        "an operator",
        "use a key that is not read-only, or ask an administrator for the operator role",
    ),
    AccessLevel.ADMINISTRATOR: (
        "an administrator",
        advise("ask an administrator, or use an administrator key; `shardlift credentials` on the server shows one"),
    ),
    AccessLevel.OWNER: (
        "the owner of the state directory",
        advise("run the command, or `shardlift open`, on the server, as the user that runs it"),
    ),
}
_PERMISSION_ATTRIBUTE = "shardlift_right"  # the function attribute that stores the required permission

_level: ContextVar[AccessLevel | None] = ContextVar("shardlift_level", default=None)


@contextmanager
def use_access_level(level: AccessLevel = AccessLevel.ANYBODY) -> Iterator[None]:
    """Set the caller's access level for the duration of the `with` block.

    Background tasks started inside the block inherit the level, and keep it after the block exits.
    """
    token = _level.set(level)
    try:
        yield
    finally:
        _level.reset(token)


def set_access_level(level: AccessLevel) -> None:
    """Set the authenticated caller's access level until the `use_access_level` context exits."""
    _level.set(level)


def has_permission(permission: Permission) -> bool:
    """Return whether the current caller has the permission. Always true if there is no caller."""
    level = _level.get()
    return level is None or level.has_permission(permission)


def require_permission(permission: Permission, action: str = "") -> None:
    """Raise NotPermittedError unless the current caller has the permission.

    `action` replaces the permission's description in the error message.
    """
    if not has_permission(permission):
        who, remedy = _DENIAL_HINTS[permission.level]
        prefix = "you have read-only access: " if _level.get() in {AccessLevel.GUEST, AccessLevel.VIEWER} else ""
        raise NotPermittedError(f"{prefix}only {who} can {action or permission.allows}", remedy=remedy)


def needs_permission[**P, T](permission: Permission) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Return a decorator that checks the caller's permission before a service method runs."""

    def decorator(request: Callable[P, T]) -> Callable[P, T]:
        @wraps(request)
        def wrapper(*args: P.args, **kwargs: P.kwargs) -> T:
            require_permission(permission)
            return request(*args, **kwargs)

        setattr(wrapper, _PERMISSION_ATTRIBUTE, permission)
        return wrapper

    return decorator


def deny_by_default[T](part: type[T]) -> type[T]:
    """Restrict each public method of a service class to the owner, unless it declares a permission."""
    for name, method in list(vars(part).items()):
        if inspect.isfunction(method) and not name.startswith("_") and not hasattr(method, _PERMISSION_ATTRIBUTE):
            setattr(part, name, needs_permission(Permission.UNNAMED)(method))
    return part


def authorize_as[T](method: Callable[..., object] | Permission) -> Callable[[T], T]:
    """Return a decorator that makes a route require the same permission as a service method.

    For a read-only route, pass a `Permission` instead of a method. The permission is checked before the route reads the
    body or looks up a cluster, so an unauthorized caller gets a 403. A 400 or 404 would reveal which resources exist.
    """

    def decorator(route: T) -> T:
        setattr(
            route, _PERMISSION_ATTRIBUTE, method if isinstance(method, Permission) else get_required_permission(method)
        )
        return route

    return decorator


def get_required_permission(method: object) -> Permission:
    """Return the permission that a service method or route requires."""
    return getattr(method, _PERMISSION_ATTRIBUTE, Permission.UNNAMED)
