"""Runs a CLI command that kills itself with SIGKILL as soon as a cluster has answered a chosen request."""

import os
import signal
import tempfile
from collections.abc import Mapping
from functools import partial

from yarl import URL

from shardlift.engine.calls import Call
from shardlift.engine.transport import Transport
from tests.support.cli_process import ForkedCommand

_TIMEOUT_S = 300


def _kill_after(first: str, later: int) -> None:
    send = Transport._send_http_request
    answered: list[str] = []

    async def send_and_kill(transport: Transport, call: Call, url: URL) -> tuple[int, str, str]:
        response = await send(transport, call, url)
        if answered or (call.method != "GET" and first in call.path):
            answered.append(call.path)
        if len(answered) > later:
            os.kill(os.getpid(), signal.SIGKILL)
        return response

    Transport._send_http_request = send_and_kill  # type: ignore[method-assign,assignment]


def run_until_killed(words: tuple[str, ...], settings: Mapping[str, str], first: str, later: int = 0) -> bool:
    """Kill the command `later` requests after its first change whose path contains `first`.

    Return False if it has succeeded before that.
    """
    with tempfile.TemporaryFile("w+") as output:
        streams = {1: output.fileno(), 2: output.fileno()}
        code = ForkedCommand(words, {**os.environ, **settings}, streams, partial(_kill_after, first, later)).wait(
            _TIMEOUT_S
        )
        output.seek(0)
        assert code in {0, -signal.SIGKILL}, output.read()
    return code != 0
