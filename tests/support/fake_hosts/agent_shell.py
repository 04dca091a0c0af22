"""A harness that runs host agent functions in a temporary directory, with stubs for the host's programs."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from shardlift.hosts.agent.systemd import build_agent_script

_NOBODY = 65534


class AgentShell:
    """A shell in which all of the host agent's functions are defined.

    `directory` holds the test's files, and the functions can write to it. The shell never runs as root, so a faulty
    test cannot damage the machine, and `as_engine` does not need to switch users.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._start = build_agent_script().decode().removesuffix('main "$@"\n')

    def write(self, name: str, text: str, mode: int = 0o644) -> Path:
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(mode)
        self._chown_to_nobody(path)
        return path

    def stub_program(self, name: str, script: str) -> None:
        """Replace a host program with a stub script. $HOST is set to the test directory."""
        self.write(f"bin/{name}", f"#!/bin/sh\n{script}\n", 0o755)

    def run(self, script: str) -> str:
        """Run a script that can call any agent function, and return its output. $HOST is set to the test directory."""
        preamble = (
            f"HOST={self.directory} PATH={self.directory}/bin:$PATH "
            f"STATE={self.directory}/state PACKAGES=$STATE/packages\n"
        )
        preamble += "export HOST\nuser=root group=root KEPT=$HOST/kept REPLACED=$HOST/replaced\n"
        file = self.write("agent", f"{self._start}\n{preamble}{script}\n")
        user = {"user": _NOBODY, "group": _NOBODY, "extra_groups": []} if os.geteuid() == 0 else {}
        result = subprocess.run(
            ["sh", str(file)],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
            cwd="/",
            **user,  # type: ignore[call-overload]
        )
        return str(result.stdout + result.stderr)

    def _chown_to_nobody(self, path: Path) -> None:
        if os.geteuid() == 0:
            for entry in (path, *path.parents):
                if entry.is_relative_to(self.directory):
                    os.chown(entry, _NOBODY, _NOBODY)


@contextmanager
def open_agent_shell() -> Iterator[AgentShell]:
    """Yield an agent shell in a temporary directory.

    The directory is outside pytest's temporary directory, which only the user who runs the tests can access.
    """
    directory = Path(tempfile.mkdtemp(prefix="shardlift-agent-"))
    directory.chmod(0o755)
    try:
        yield AgentShell(directory)
    finally:
        shutil.rmtree(directory)
