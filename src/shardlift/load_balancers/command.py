"""A traffic hook that runs a command as Shardlift's user, without a shell, in its own process group."""

import asyncio
import os
import signal
from contextlib import suppress
from functools import partial

from shardlift.errors import HookError
from shardlift.lease_gate import limit_pause
from shardlift.load_balancers.protocol import WriteOnlyLoadBalancer
from shardlift.messages.remedy import advise
from shardlift.model import Node, TrafficAction, fill_placeholders, get_placeholder_values
from shardlift.model.secret_arguments import mask_arguments
from shardlift.processes.subprocesses import DEFAULT_UMASK, get_child_environment, split_output
from shardlift.timing.deadlines import active_timeout

_KEPT_BYTES = 2000
_CHUNK_BYTES = 16_384


class CommandHook(WriteOnlyLoadBalancer):
    """A hook that runs `argv` with placeholders expanded. It must exit with code 0 within `timeout_s`."""

    def __init__(self, argv: tuple[str, ...], timeout_s: float) -> None:
        self._argv = argv
        self._timeout_s = timeout_s

    async def perform_action(self, node: Node, action: TrafficAction) -> str:
        with limit_pause(0):  # the program would keep running, so it is killed when the cluster lease is in doubt
            return await self._run(node, action)

    async def _run(self, node: Node, action: TrafficAction) -> str:
        values = get_placeholder_values(node, action)
        argv = [fill_placeholders(part, values) for part in self._argv]
        for part, arg in zip(self._argv, argv, strict=True):
            if arg.startswith("-") and not part.startswith("-"):
                raise HookError(
                    f"the traffic hook {argv[0]} would treat the name {arg} as an option",
                    remedy=f"add a prefix to the placeholder, such as --node={part}",
                )
        try:
            process = await asyncio.create_subprocess_exec(
                *argv,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.STDOUT,
                env=get_child_environment(),
                start_new_session=True,
                # uvloop has no `umask`. This function is safe here, because it takes no lock that a thread could hold.
                preexec_fn=partial(os.umask, DEFAULT_UMASK),
            )
        except OSError as error:
            raise HookError(
                f"Shardlift cannot run the traffic hook {argv[0]}: {error.strerror or error}",
                remedy=advise("make it executable for the user that runs `shardlift serve`, then try again"),
            ) from None
        tail = bytearray()
        try:
            async with active_timeout(self._timeout_s):
                await _read_output_tail(process, tail)
                code: int | None = await process.wait()
        except TimeoutError:
            code = None
        finally:
            await _kill_process_group(process)
        if code == 0:
            return f"{argv[0]} exited with code 0"
        if code is None:
            failure = HookError(
                f"the traffic hook {argv[0]} did not {action} {node.name} within {self._timeout_s:g} s",
                remedy="find out why it hangs, or increase --timeout, then try again",
            )
        else:
            failure = HookError(
                f"the traffic hook {argv[0]} failed to {action} {node.name}: it exited with code {code}",
                remedy="run it manually with the same arguments, fix it, then try again",
            )
        failure.output = split_output(mask_arguments(tail.decode("utf-8", "replace"), self._argv))
        raise failure


async def _read_output_tail(process: asyncio.subprocess.Process, tail: bytearray) -> None:
    """Read all output, and keep only the last bytes."""
    assert process.stdout is not None, "stdout is a pipe"
    while chunk := await process.stdout.read(_CHUNK_BYTES):
        tail += chunk
        del tail[:-_KEPT_BYTES]


async def _kill_process_group(process: asyncio.subprocess.Process) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(process.pid, signal.SIGKILL)
    await asyncio.shield(process.wait())
