"""Tests that no asyncio task behind a gate runs while the gate is closed."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

import pytest

from shardlift.system.deadlines import active_timeout
from shardlift.system.pausing import Gate, can_pause, enable_pausing, ungated, ungated_context

VIRTUAL_TIME = True


class Work:
    """Test harness that runs `body` behind a gate that closes after half a second."""

    def __init__(self, body: Callable[[Work], Awaitable[object]]) -> None:
        enable_pausing()
        self.is_open = True
        self.acts: list[str] = []
        self.task = asyncio.create_task(self._run(body))
        asyncio.get_running_loop().call_later(0.5, setattr, self, "is_open", False)

    async def _run(self, body: Callable[[Work], Awaitable[object]]) -> None:
        assert can_pause()
        self.gate = Gate(lambda: self.is_open, lambda: False, self.give_up)
        with self.gate.applied():
            await body(self)

    async def act(self, name: str) -> None:
        await asyncio.sleep(1)
        self.acts.append(name)

    async def resume(self) -> None:
        self.is_open = True
        self.gate.wake()
        await self.task

    def give_up(self) -> None:
        self.task.cancel()
        self.gate.revoke()


async def act_in_three_tasks(work: Work) -> None:
    background = asyncio.create_task(work.act("background"))
    shielded = asyncio.shield(work.act("shielded"))
    await work.act("owner")
    await shielded
    await background


async def test_all_tasks_pause_and_continue() -> None:
    work = Work(act_in_three_tasks)
    await asyncio.sleep(60)
    assert work.acts == []
    await work.resume()
    assert sorted(work.acts) == ["background", "owner", "shielded"]


@pytest.mark.parametrize("after_s", [0.7, 60], ids=["asleep", "paused"])
async def test_no_task_continues_after_a_revocation(after_s: float) -> None:
    work = Work(act_in_three_tasks)
    await asyncio.sleep(after_s)
    work.give_up()
    work.is_open = True
    await asyncio.sleep(60)
    assert (work.task.cancelled(), work.acts) == (True, [])


async def test_a_shutdown_does_not_wait_for_the_gate_and_can_clean_up() -> None:
    async def body(work: Work) -> None:
        try:
            await act_in_three_tasks(work)
        finally:
            await asyncio.create_task(work.act("cleanup"))

    work = Work(body)
    await asyncio.sleep(60)
    work.task.cancel()
    await asyncio.sleep(60)
    assert (work.task.cancelled(), work.gate.revoked, work.acts) == (True, True, ["cleanup"])


@pytest.mark.parametrize("in_child", [False, True])
async def test_the_handler_of_a_plain_timeout_does_not_run_during_a_pause(in_child: bool) -> None:
    async def retry(work: Work) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(5):
                await asyncio.sleep(10)
        work.acts.append("retry")

    work = Work(lambda work: asyncio.create_task(retry(work)) if in_child else retry(work))
    await asyncio.sleep(60)
    assert (work.task.cancelled(), work.acts) == (True, [])


async def test_a_pause_does_not_count_toward_an_active_timeout() -> None:
    async def request(work: Work) -> None:
        async with active_timeout(5):
            await work.act("response")

    work = Work(request)
    await asyncio.sleep(60)
    await work.resume()
    assert work.acts == ["response"]


async def test_an_error_is_delivered_after_the_pause() -> None:
    async def request(_work: Work) -> None:
        response = asyncio.get_running_loop().create_future()
        asyncio.get_running_loop().call_later(1, response.set_exception, ConnectionResetError())
        await response

    work = Work(request)
    await asyncio.sleep(60)
    assert not work.task.done()
    with pytest.raises(ConnectionResetError):
        await work.resume()


async def test_ungated_code_finishes_and_the_code_after_it_pauses() -> None:
    async def body(work: Work) -> None:
        shared = asyncio.create_task(work.act("shared"), context=ungated_context())
        async with ungated():
            await work.act("transaction")
        work.acts.append("effect")
        await shared

    work = Work(body)
    await asyncio.sleep(60)
    assert sorted(work.acts) == ["shared", "transaction"]
    await work.resume()
    assert work.acts[-1] == "effect"
