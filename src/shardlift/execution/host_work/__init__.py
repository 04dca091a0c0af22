"""Operations on a node's host, performed by Shardlift, an operator or a host command, depending on the task."""

from typing import Protocol

from shardlift.execution.context import StepContext, StepResult
from shardlift.execution.host_work.driver import DriverOperations
from shardlift.execution.host_work.host_command import HostCommandOperations
from shardlift.execution.host_work.manual import ManualOperations
from shardlift.model import Policy


class HostOperations(Protocol):
    """The host operations of sub-steps 5 to 12, in order. Each is safe to repeat after a crash.

    A restart uses `run_script_and_reboot` instead of `replace`.
    """

    async def backup(self, ctx: StepContext, /) -> StepResult: ...
    async def stop(self, ctx: StepContext, /) -> StepResult: ...
    async def run_script_and_reboot(self, ctx: StepContext, /) -> StepResult: ...
    async def replace(self, ctx: StepContext, /) -> StepResult: ...
    async def restore(self, ctx: StepContext, /) -> StepResult: ...
    async def verify_plugins(self, ctx: StepContext, /) -> StepResult: ...
    async def start(self, ctx: StepContext, /) -> StepResult: ...
    async def finish(self, ctx: StepContext, /) -> object: ...


def get_host_operations(policy: Policy) -> HostOperations:
    return (
        HostCommandOperations() if policy.host_command else ManualOperations() if policy.by_hand else DriverOperations()
    )
