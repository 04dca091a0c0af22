"""Tests that no asyncio task behind a gate runs while the gate is closed."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

import pytest

from shardlift.lease_gate import PauseGate, can_pause, create_unpausable_context, defer_pause, enable_pausing
from shardlift.timing.deadlines import active_timeout

VIRTUAL_TIME = True


class GatedWork:
    """Test harness that runs `body` behind a gate that closes after half a second."""

    def __init__(self, body: Callable[[GatedWork], Awaitable[object]]) -> None:
        enable_pausing()
        self.is_open = True
        self.actions: list[str] = []
        self.task = asyncio.create_task(self._run(body))
        asyncio.get_running_loop().call_later(0.5, setattr, self, "is_open", False)

    async def _run(self, body: Callable[[GatedWork], Awaitable[object]]) -> None:
        assert can_pause()
        self.gate = PauseGate(lambda: self.is_open, lambda: False, self.cancel_and_revoke)
        with self.gate.activate():
            await body(self)

    async def record_action(self, name: str) -> None:
        await asyncio.sleep(1)
        self.actions.append(name)

    async def resume(self) -> None:
        self.is_open = True
        self.gate.wake_waiters()
        await self.task

    def cancel_and_revoke(self) -> None:
        self.task.cancel()
        self.gate.revoke()


async def run_three_tasks(work: GatedWork) -> None:
    background = asyncio.create_task(work.record_action("background"))
    shielded = asyncio.shield(work.record_action("shielded"))
    await work.record_action("owner")
    await shielded
    await background


async def test_pause_gate_pauses_and_resumes_all_asyncio_tasks() -> None:
    work = GatedWork(run_three_tasks)
    await asyncio.sleep(60)
    assert work.actions == []
    await work.resume()
    assert sorted(work.actions) == ["background", "owner", "shielded"]


@pytest.mark.parametrize("after_s", [0.7, 60], ids=["asleep", "paused"])
async def test_no_asyncio_task_resumes_after_pause_gate_is_revoked(after_s: float) -> None:
    work = GatedWork(run_three_tasks)
    await asyncio.sleep(after_s)
    work.cancel_and_revoke()
    work.is_open = True
    await asyncio.sleep(60)
    assert (work.task.cancelled(), work.actions) == (True, [])


async def test_cancellation_bypasses_closed_gate_and_runs_cleanup() -> None:
    async def run_with_cleanup(work: GatedWork) -> None:
        try:
            await run_three_tasks(work)
        finally:
            await asyncio.create_task(work.record_action("cleanup"))

    work = GatedWork(run_with_cleanup)
    await asyncio.sleep(60)
    work.task.cancel()
    await asyncio.sleep(60)
    assert (work.task.cancelled(), work.gate.revoked, work.actions) == (True, True, ["cleanup"])


@pytest.mark.parametrize("in_child", [False, True])
async def test_asyncio_timeout_handler_does_not_run_while_paused(in_child: bool) -> None:
    async def retry(work: GatedWork) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(5):
                await asyncio.sleep(10)
        work.actions.append("retry")

    work = GatedWork(lambda work: asyncio.create_task(retry(work)) if in_child else retry(work))
    await asyncio.sleep(60)
    assert (work.task.cancelled(), work.actions) == (True, [])


async def test_pause_does_not_count_toward_active_timeout() -> None:
    async def request_with_timeout(work: GatedWork) -> None:
        async with active_timeout(5):
            await work.record_action("response")

    work = GatedWork(request_with_timeout)
    await asyncio.sleep(60)
    await work.resume()
    assert work.actions == ["response"]


async def test_error_is_raised_only_after_resume() -> None:
    async def await_failing_response(_work: GatedWork) -> None:
        response = asyncio.get_running_loop().create_future()
        asyncio.get_running_loop().call_later(1, response.set_exception, ConnectionResetError())
        await response

    work = GatedWork(await_failing_response)
    await asyncio.sleep(60)
    assert not work.task.done()
    with pytest.raises(ConnectionResetError):
        await work.resume()


async def test_defer_pause_block_finishes_before_task_pauses() -> None:
    async def run_ungated_block(work: GatedWork) -> None:
        shared = asyncio.create_task(work.record_action("shared"), context=create_unpausable_context())
        async with defer_pause():
            await work.record_action("transaction")
        work.actions.append("effect")
        await shared

    work = GatedWork(run_ungated_block)
    await asyncio.sleep(60)
    assert sorted(work.actions) == ["shared", "transaction"]
    await work.resume()
    assert work.actions[-1] == "effect"
