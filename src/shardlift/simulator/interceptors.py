"""Hooks that let a trial observe, fail or interrupt calls to a simulated cluster."""

from typing import Protocol


class Interceptor(Protocol):
    """A pair of hooks that run before and after every call to a simulated cluster or host.

    `call`: the engine method, or `host.` followed by the host action.
    `where`: the node or setting.
    `effect`: whether the call changes anything.

    Both hooks can sleep, and can raise the same errors as real calls. A BaseException simulates killing the caller.
    Nothing else sleeps before a change, so no time passes between the caller's last lease check and the change.
    """

    async def before_call(self, call: str, where: str, *, effect: bool) -> None:
        """Run before the call reads or changes anything."""

    async def after_call(self, call: str, where: str, *, effect: bool) -> None:
        """Run after the call has done its work, but before the caller receives the result."""


class NullInterceptor:
    """An interceptor that lets every call through."""

    async def before_call(self, call: str, where: str, *, effect: bool) -> None:
        """Do nothing."""

    async def after_call(self, call: str, where: str, *, effect: bool) -> None:
        """Do nothing."""
