"""Hooks that suspend the host agent before and after each call, and during an installation, until a test has acted.

The host reports each event over the rack's network, because its disk and its processes may be lost at any of them.
"""

import re
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Protocol

from shardlift.hosts.agent.compatibility import AGENT
from shardlift.hosts.agent.systemd import build_agent_script
from tests.support.real_hosts.base import NET
from tests.support.real_hosts.rack import Rack

_PORT = 7700
_REAL_AGENT = "/usr/local/sbin/real-agent"
_REPORT = f"""#!/bin/bash
report() (exec 3<>/dev/tcp/{NET}.1/{_PORT} && echo "${{*//$'\\n'/ }}" >&3 && read -r <&3) 2>/dev/null
"""
# `installing` succeeds even if it reports a failed installation.
_AGENT_WRAPPER = rf"""{_REPORT}
report before "$@"
if test "$1" = installing; then output=$({_REAL_AGENT} "$@") && echo "$output"; else {_REAL_AGENT} "$@"; fi
code=$?
case $code-$output in 0-state?failed* | 0-state?interrupted* | [1-9]*) outcome=failed ;; *) outcome=ok ;; esac
report after $outcome "$@"
exit $code
"""
# The agent and the package scripts find a program in /usr/sbin before the one in /usr/bin.
_PROGRAM_WRAPPER = f"""{_REPORT}
/usr/bin/${{0##*/}} "$@"
code=$?
report during "${{0##*/}}" "$@"
exit $code
"""
# The stages of an installation or restore, and the command that ends each. A package's script changes the owners
# after the package manager has written the programs, and before it records that.
# No installation has more than two of these stages, because Shardlift gives up after a third reboot.
_STAGES = {
    "programs": re.compile(r"chown -R .*/var/log/"),
    "plugin": re.compile(r"tar .*-xf - plugins"),
    "link": re.compile(r"ln -sfn "),
}
_WRAPPED_PROGRAMS = ("chown", "tar", "ln")
# Any other verb counts as a change, so a sweep includes new verbs.
_REPORTING_VERBS = {
    *("version", "find", "process", "installed", "log", "startable", "last-start", "neighbours", "rebooted"),
    *("variable", "plugins", "read", "saved", "changed-files", "staged", "staged-jar", "packaged", "preflight"),
    *("installing", "revert", "revertible", "keepable", "verify", "untouched", "restorable", "deprecation-log"),
}
_DIGEST_OR_KEY_MIN = 32


@dataclass(frozen=True)
class AgentCall:
    words: tuple[str, ...]

    @property
    def verb(self) -> str:
        return self.words[0]

    @property
    def name(self) -> str:
        """The verb and its arguments, without unit, package, keys and digests: `write:jvm.options`."""
        short = (word for word in self.words if len(word) < _DIGEST_OR_KEY_MIN)
        return ":".join(word for word in short if word.removesuffix(".service") != "opensearch")

    @property
    def is_change(self) -> bool:
        return self.verb not in _REPORTING_VERBS


class AgentListener(Protocol):
    """The receiver of a host's events. The process that has caused an event waits until the method returns."""

    def before_call(self, call: AgentCall) -> None: ...

    def after_call(self, call: AgentCall, *, failed: bool) -> None: ...

    def during_installation(self, point: str) -> None:
        """Handle the end of a stage. `point` is the name of the call and of the stage: `install:3.4.0/plugin`."""


def install_hooks(rack: Rack, host: str) -> None:
    """Install the current agent behind the hooks. They have no effect outside `listen_to_agent`."""
    files = {_REAL_AGENT: build_agent_script(), AGENT: _AGENT_WRAPPER.encode()}
    files |= {f"/usr/sbin/{program}": _PROGRAM_WRAPPER.encode() for program in _WRAPPED_PROGRAMS}
    for path, content in files.items():
        rack.run(host, f"sudo install -m 755 /dev/stdin {path}", content)


class EventServer(socketserver.TCPServer):
    """A server that passes one event at a time to a listener. A test holds `lock` while it calls the listener."""

    allow_reuse_address = True

    def __init__(self, listener: AgentListener) -> None:
        super().__init__((f"{NET}.1", _PORT), _EventHandler)
        self.lock = threading.Lock()
        self._listener = listener
        self._installation: AgentCall | None = None
        self._error: Exception | None = None

    def raise_listener_error(self) -> None:
        if self._error is not None:
            raise self._error

    def handle_event(self, words: list[str]) -> None:
        with self.lock:
            try:
                self._dispatch(words)
            except Exception as error:  # noqa: BLE001  (the test's thread raises it)
                self._error = self._error or error

    def _dispatch(self, event: list[str]) -> None:
        match event:
            case ["before", *words]:
                call = AgentCall(tuple(words))
                if call.is_change:
                    self._installation = call if call.verb in {"install", "return"} else None
                self._listener.before_call(call)
            case ["after", outcome, *words]:
                self._listener.after_call(AgentCall(tuple(words)), failed=outcome == "failed")
            case ["during", *words] if self._installation is not None:
                for stage, command in _STAGES.items():
                    if command.match(" ".join(words)):
                        self._listener.during_installation(f"{self._installation.name}/{stage}")


class _EventHandler(socketserver.StreamRequestHandler):
    server: EventServer
    timeout = 10  # the sender can lose its power before it has sent the event

    def handle(self) -> None:
        self.server.handle_event(self.rfile.readline().decode().split())


@contextmanager
def listen_to_agent(listener: AgentListener) -> Iterator[EventServer]:
    """Pass the events of the host with the hooks to the listener. This thread must be on the hosts' network."""
    with EventServer(listener) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
    server.raise_listener_error()
