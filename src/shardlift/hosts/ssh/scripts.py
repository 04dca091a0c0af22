"""Execution of operator scripts on a host as the login user, never through sudo.

A script keeps running if Shardlift exits or the connection is lost. Its files are stored in a per-key directory under
the user's home, so it runs once per key and a later call can collect the result.
"""

import asyncio
import hashlib
from collections.abc import Mapping

from shardlift.config.text_files import decode_text, read_file_or_stdin
from shardlift.errors import DriverError, UsageError
from shardlift.hosts.agent.node import NodeAgent
from shardlift.processes.subprocesses import ProgramResult, flatten_output, format_output_suffix

_POLL_INTERVAL_S = 0.5
_ENTER_DIRECTORY = 'cd "$HOME" && umask 077 && mkdir -p .cache/shardlift && cd .cache/shardlift || exit\n'
# After a lost connection, two of these may run. One creates `begun` and starts the script, which keeps the lock.
_START = """
test ! -e "$1/begun" || exit 0
mkdir -p "$1" && cat >"$1/script.$$" && test "$(sha256sum <"$1/script.$$" | cut -c 1-64)" = "$2" || exit
exec 9>"$1/lock" && { flock -w 5 9 && mkdir "$1/begun" || exit 0; } && mv "$1/script.$$" "$1/script" || exit
key=$1 limit=$3 && shift 3
read -r first <"$key/script"
case $first in '#!'*) first=${first#??} ;; *) first=/bin/sh ;; esac
env "$@" setsid nohup sh -c 'umask 022; began=$(date +%s)
timeout -k 10 "$2" $3 "$1/script" >"$1/output" 2>&1 </dev/null 9>&-
echo "$? $(($(date +%s) - began))" >"$1/ended.new" && mv "$1/ended.new" "$1/ended"' \\
    sh "$key" "$limit" "$first" >/dev/null 2>&1 </dev/null &
"""
_POLL = """
flock -n "$1/lock" true && free=yes
if test -e "$1/ended"; then cat "$1/ended"; elif test "${free-}"; then echo gone; else echo runs && exit; fi
tail -c 2000 "$1/output" 2>/dev/null
"""


def load_script(file: str) -> bytes:
    """Read a script, convert CRLF to LF and remove any byte order mark. Raises UsageError if invalid."""
    content = read_file_or_stdin(file, "script")
    try:
        text = decode_text(content).replace("\r\n", "\n")
    except ValueError as error:
        text, cause = "", str(error)
    else:
        cause = "it is empty" if not text.strip() else "it has a CR that is not part of a CRLF" if "\r" in text else ""
    if cause:
        raise UsageError(
            f"{file} is not a script that hosts can run: {cause}",
            field="script",
            value=file,
            remedy="specify a UTF-8 text file with LF or CRLF line endings; its first line can name an interpreter, "
            "such as #!/bin/bash",
        )
    return text.encode()


async def run_script(
    agent: NodeAgent, name: str, script: bytes, *, run_id: str, environment: Mapping[str, str], timeout_s: float
) -> ProgramResult:
    """Run the script once for this key, and return its result. After a failure, the next call runs it again.

    `name`: the node name, for messages. Raises DriverError if the script was terminated, for example by a reboot.
    """
    variables = [f"{variable}={value}" for variable, value in environment.items()]
    args = [run_id, hashlib.sha256(script).hexdigest(), f"{timeout_s:.0f}", *variables]
    await _run_shell(agent, name, _START, *args, stdin=script)
    while True:  # bounded by `timeout` on the host
        state, _, output = (await _run_shell(agent, name, _POLL, run_id)).partition("\n")
        if state == "runs":
            await asyncio.sleep(_POLL_INTERVAL_S)
            continue
        if state == "gone":
            await remove_script_state(agent, run_id)
            raise DriverError(
                f"the script on {name} was terminated, possibly by a reboot{format_output_suffix(output)}",
                remedy="check what it changed on the host, then retry the task, which reruns the script",
            )
        code, took_s = map(int, state.split())
        if code:
            await remove_script_state(agent, run_id)
        has_timed_out = code != 0 and took_s >= timeout_s
        lines = tuple(filter(None, map(flatten_output, output.splitlines())))
        return ProgramResult(None if has_timed_out else code, flatten_output(output), float(took_s), lines)


async def remove_script_state(agent: NodeAgent, run_id: str) -> None:
    """Remove the script's files from the host, so that it can run again."""
    await agent.run_as_user(["sh", "-c", 'rm -rf "$HOME/.cache/shardlift/$1"', "sh", run_id])


async def _run_shell(agent: NodeAgent, name: str, program: str, *args: str, stdin: bytes = b"") -> str:
    result = await agent.run_as_user(["sh", "-c", _ENTER_DIRECTORY + program, "sh", *args], stdin)
    if result.code:
        raise DriverError(
            f"the script cannot run on {name}: "
            f"{flatten_output(result.stderr)[-300:] or f'the shell exited with code {result.code}'}",
            remedy="give the SSH user a home directory with free space, then try again",
        )
    return result.stdout.decode("utf-8", "replace")
