"""Offloading of slow computations for large clusters, so that they do not block the event loop."""

import asyncio
from collections.abc import Callable

from shardlift.model import Observation

_LARGE = 5_000  # shard copies; below this, planning takes at most 0.1 s


async def run_in_thread_if_large[**P, T](
    observation: Observation, work: Callable[P, T], *args: P.args, **kwargs: P.kwargs
) -> T:
    """Run `work` in a thread if the cluster is large, so that lease renewals and requests are not blocked."""
    if len(observation.shards) < _LARGE:
        return work(*args, **kwargs)
    return await asyncio.to_thread(work, *args, **kwargs)
