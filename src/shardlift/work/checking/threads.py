"""Long work on large clusters, done so that the others do not wait for it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import ParamSpec, TypeVar

from shardlift.model import Observation

P = ParamSpec("P")
T = TypeVar("T")
_LARGE = 5_000  # shard copies; below, a plan takes a tenth of a second at most


async def in_thread_if_large(seen: Observation, work: Callable[P, T], *args: P.args, **more: P.kwargs) -> T:
    """Do the work in a thread if the cluster is large. Meanwhile this process renews leases and answers others."""
    if len(seen.shards) < _LARGE:
        return work(*args, **more)
    return await asyncio.to_thread(work, *args, **more)
