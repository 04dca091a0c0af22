"""Operations on a node's host, performed by Shardlift, an operator or a host command, depending on the task."""

from typing import Protocol

from shardlift.execution.context import Outcome, StepContext
from shardlift.execution.host_work.by_driver import ByDriver
from shardlift.execution.host_work.by_hand import ByHand
from shardlift.execution.host_work.by_program import ByProgram
from shardlift.model import Policy


class HostWork(Protocol):
    """The host operations of sub-steps 5 to 12, in order. Each is safe to repeat after a crash.

    A restart uses `script_and_reboot` instead of `replace`.
    """

    async def backup(self, ctx: StepContext, /) -> Outcome: ...
    async def stop(self, ctx: StepContext, /) -> Outcome: ...
    async def script_and_reboot(self, ctx: StepContext, /) -> Outcome: ...
    async def replace(self, ctx: StepContext, /) -> Outcome: ...
    async def restore(self, ctx: StepContext, /) -> Outcome: ...
    async def plugins(self, ctx: StepContext, /) -> Outcome: ...
    async def start(self, ctx: StepContext, /) -> Outcome: ...
    async def finish(self, ctx: StepContext, /) -> object: ...


def host_work(policy: Policy) -> HostWork:
    return ByProgram() if policy.host_command else ByHand() if policy.by_hand else ByDriver()
