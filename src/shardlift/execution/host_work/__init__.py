"""The work on the host of a node. Each task says who does it: Shardlift, a person, or the operator's program."""

from typing import Protocol

from shardlift.execution.context import Outcome, StepContext
from shardlift.execution.host_work.by_driver import ByDriver
from shardlift.execution.host_work.by_hand import ByHand
from shardlift.execution.host_work.by_program import ByProgram
from shardlift.model import Policy


class HostWork(Protocol):
    """What sub-steps 5 to 12 need done, in their order. A restart has `script_and_reboot` instead of `replace`.

    Each method may run again after a crash.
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
