"""Test that the recovery rate limit is raised while idle real nodes are evacuated, and restored afterwards."""

import asyncio
import time

import pytest

from shardlift.demo.sample_data import load_documents
from shardlift.model import Gates, Strategy
from shardlift.model.requests import UpgradeRequest
from shardlift.planning.estimates.recovery_rate import RECOVERY_LIMIT, LoadLevel, assess_load
from tests.support.engine.cluster import log_progress
from tests.support.engine.loaded_cluster import LoadedCluster, make_data_node_group, run_loaded_cluster

pytestmark = pytest.mark.timeout(900)

# At this rate, a third of the data takes most of a minute. Shardlift reads the load three times.
LIMIT, LIMIT_BYTES = "400kb", 400 * 1024
DOCUMENTS = 40_000
IDLE_TIMEOUT_S, POLL_INTERVAL_S = 420.0, 5.0


async def wait_until_idle(real: LoadedCluster) -> None:
    """Wait until Shardlift considers all nodes idle. Load averages stay high for a while after startup."""
    engine = real.stage.service.backend.open_engine(real.stage.cluster)
    deadline_s = time.monotonic() + IDLE_TIMEOUT_S
    before = await engine.fetch_nodes_with_load()
    try:
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            now = await engine.fetch_nodes_with_load()
            seen = assess_load(before, now, Gates())
            if seen.load is LoadLevel.CALM:
                return
            assert time.monotonic() < deadline_s, f"this machine is busy: after {IDLE_TIMEOUT_S:.0f} s {seen.reason}"
            before = now
    finally:
        await engine.close()


async def test_recovery_rate_limit_is_raised_and_restored() -> None:
    async with run_loaded_cluster(make_data_node_group(3), zones=("zone-a",), settings={RECOVERY_LIMIT: LIMIT}) as real:
        await load_documents(real.client, real.stage.target, DOCUMENTS)
        await wait_until_idle(real)
        await real.stage.service.upgrade(
            UpgradeRequest(real.stage.cluster.id, real.stage.target.id, strategy=Strategy.DRAIN)
        )
        seen: list[str] = []
        working = asyncio.create_task(real.run_tasks())
        while not working.done():
            now = (await real.fetch_settings())["persistent"].get(RECOVERY_LIMIT, "")
            if not seen or seen[-1] != now:
                seen.append(now)
            await asyncio.wait({working}, timeout=0.5)
        task = await working
        log_progress(f"limits in force: {', '.join(seen)}")
        first = task.steps[0]
        log_progress(f"{first.evidence} in {first.end - first.begin if first.begin and first.end else None}")
        raised = first.evidence["recovery_limit_raised_to_bytes_per_s"]
        assert isinstance(raised, int)
        assert raised >= 2 * LIMIT_BYTES
        assert first.evidence["recovery_limit_before_bytes_per_s"] == LIMIT_BYTES
        assert {LIMIT, f"{2 * LIMIT_BYTES}b"} <= set(seen), seen
        assert (await real.fetch_settings())["persistent"] == {RECOVERY_LIMIT: LIMIT}
        moved, spent_s = first.evidence["bytes_moved"], (first.end - first.begin).total_seconds()  # type: ignore[operator]
        assert isinstance(moved, int)
        log_progress(f"{moved:,} bytes in {spent_s:.1f} s: {moved / spent_s / LIMIT_BYTES:.2f} times the old limit")
