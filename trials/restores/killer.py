"""The fault that kills a restore."""

import random

from shardlift.simulator.interceptors import NullInterceptor
from trials.process import KilledError


class RestoreKiller(NullInterceptor):
    """Kills the caller at a random request or response, from the first change of an index on.

    `has_restored`: the engine has accepted a restore request.
    """

    def __init__(self, rng: random.Random, points_max: int) -> None:
        self._points_left = rng.randint(0, points_max)
        self._has_begun = False
        self.has_restored = False

    async def before_call(self, call: str, where: str, *, effect: bool) -> None:
        del effect
        self._has_begun |= call in {"close_index", "begin_restore"}
        self._count(f"before {call} {where}")

    async def after_call(self, call: str, where: str, *, effect: bool) -> None:
        self.has_restored |= call == "begin_restore"
        if effect:
            self._count(f"after {call} {where}")

    def _count(self, point: str) -> None:
        self._points_left -= self._has_begun
        if self._points_left == -1:
            raise KilledError(point)
