"""Helpers that run the shell blocks of a manual page as one script.

HTML comments before a block control the test. CONTRIBUTING.md describes these markers.
"""

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

_BLOCK = re.compile(r"^((?:<!-- test: .* -->\n+)*)```sh\n((?s:.*?))^```", re.MULTILINE)
_SERVE = """shardlift serve &
(set +x; until [ -e "$SHARDLIFT_HOME/serve.json" ]; do kill -0 $!; sleep 0.1; done)
"""
# The cluster of the tutorial, with a faster clock.
_BOOKS = "shardlift cluster create books --driver sim --image opensearch:2.19.4 --nodes 3 --zones a,b,c --speed 600\n"


@dataclass(frozen=True)
class ShellBlock:
    text: str
    markers: tuple[str, ...]

    @property
    def is_skipped(self) -> bool:
        return "skip" in self.markers

    def build_script(self) -> str:
        """Return the commands, with an assertion for each exit code that a marker expects."""
        lines = self.text.splitlines()
        for marker in self.markers:
            match = re.fullmatch(r"`(.+)` exits with code (\d+)", marker)
            assert match, f"unknown marker: {marker}"
            numbers = [number for number, line in enumerate(lines) if match[1] in line]
            assert len(numbers) == 1, f"the marker must match exactly one line: {marker}"
            # The line may end in a comment.
            lines[numbers[0]] = f"code=0; {{ {lines[numbers[0]]}\n}} || code=$?; test $code = {match[2]}"
        return "\n".join(lines) + "\n"


def parse_shell_blocks(page: Path) -> list[ShellBlock]:
    return [
        ShellBlock(text, tuple(re.findall(r"<!-- test: (.*) -->", comments)))
        for comments, text in _BLOCK.findall(page.read_text("utf-8"))
    ]


def extract_shell_blocks(page: Path) -> list[str]:
    """Return the script of each shell block that is not skipped."""
    return [block.build_script() for block in parse_shell_blocks(page) if not block.is_skipped]


def build_page_script(page: Path) -> str:
    """Combine a page's shell blocks into one script, skipping `make` commands."""
    text = "".join(block for block in extract_shell_blocks(page) if not block.startswith("make "))
    if text.startswith("shardlift serve\n"):
        return _SERVE + text.removeprefix("shardlift serve\n")
    if not text or "shardlift emulate" in text:
        return text
    return _SERVE + _BOOKS + text


def run_script(text: str, directory: Path, home: Path) -> tuple[int, str]:
    """Run a script and return its exit code and output. Any processes that it leaves running are killed."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("SHARDLIFT_")} | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "SHARDLIFT_HOME": str(home),
        "SHARDLIFT_PORT": "0",
        "SHARDLIFT_CLUSTER_LEASE_S": "60",  # a busy machine can stall processes for seconds
        "BROWSER": "true",
    }
    output = directory / "output"
    with (
        output.open("w") as sink,
        subprocess.Popen(
            ["bash", "-exo", "pipefail", "-c", f"{text}\nkill $(jobs -p) 2>/dev/null || true; wait"],
            cwd=directory, env=environment, stdin=subprocess.DEVNULL, stdout=sink, stderr=sink, start_new_session=True,
        ) as shell,
    ):  # fmt: skip
        try:
            return shell.wait(), output.read_text()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
