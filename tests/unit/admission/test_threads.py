"""Tests that computations on a large cluster do not block the event loop."""

import asyncio
import threading

import pytest

from shardlift.admission.checks.threads import run_in_thread_if_large
from tests.support.clusters.observations import NAMES, make_rule_input, make_shard_copy

_TIMEOUT_S = 60


@pytest.mark.parametrize(("shards", "others_continue"), [(10_000, True), (10, False)])
async def test_work_runs_in_thread_only_for_large_cluster(shards: int, others_continue: bool) -> None:
    observation = make_rule_input(
        shards=tuple(make_shard_copy(NAMES[0], primary=True, shard=at) for at in range(shards))
    ).observation
    others = threading.Event()
    asyncio.get_running_loop().call_soon(others.set)
    assert (
        await run_in_thread_if_large(observation, others.wait, _TIMEOUT_S if others_continue else 0) is others_continue
    )
