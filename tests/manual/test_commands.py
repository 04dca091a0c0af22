"""Tests that each shell block in the manual runs as written, unless it is marked as needing a real site.

See CONTRIBUTING.md for the rules.
"""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PAGES = sorted((*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")))
MARK = "# Needs a real site"
_SERVE = """shardlift serve &
(set +x; until [ -e "$SHARDLIFT_HOME/serve.json" ]; do kill -0 $!; sleep 0.1; done)
"""
# The cluster of the tutorial, with a faster clock.
_BOOKS = "shardlift cluster create books --driver sim --image opensearch:2.19.4 --nodes 3 --zones a,b,c --speed 600\n"


def extract_shell_blocks(page: Path) -> list[str]:
    """Return a page's shell blocks, except those marked as needing a real site."""
    found = re.findall(r"^```sh\n(.*?)^```", page.read_text("utf-8"), re.DOTALL | re.MULTILINE)
    return [block for block in found if not block.startswith(MARK)]


def build_page_script(page: Path) -> str:
    """Combine a page's shell blocks into one script, skipping `make` commands."""
    text = "".join(block for block in extract_shell_blocks(page) if not block.startswith("make "))
    text = re.sub(r"^(.*?) +# exit code (\d+)$", r"code=0; \1 || code=$?; test $code = \2", text, flags=re.MULTILINE)
    if text.startswith("shardlift serve\n"):
        return _SERVE + text.removeprefix("shardlift serve\n")
    if not text or "shardlift emulate" in text:
        return text
    return _SERVE + _BOOKS + text


def run_script(text: str, folder: Path, home: Path) -> tuple[int, str]:
    """Run a script and return its exit code and output. Any processes that it leaves running are killed."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("SHARDLIFT_")} | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "SHARDLIFT_HOME": str(home),
        "SHARDLIFT_PORT": "0",
        "SHARDLIFT_CLUSTER_LEASE_S": "60",  # a busy machine can stall processes for seconds
        "BROWSER": "true",
    }
    output = folder / "output"
    with (
        output.open("w") as sink,
        subprocess.Popen(
            ["bash", "-exo", "pipefail", "-c", f"{text}\nkill $(jobs -p) 2>/dev/null || true; wait"],
            cwd=folder, env=environment, stdin=subprocess.DEVNULL, stdout=sink, stderr=sink, start_new_session=True,
        ) as shell,
    ):  # fmt: skip
        try:
            return shell.wait(), output.read_text()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)


@pytest.mark.parametrize("page", [page for page in PAGES if build_page_script(page)], ids=lambda page: page.name)
def test_documented_commands_succeed(page: Path, tmp_path: Path, fast_home: Path) -> None:
    code, output = run_script(build_page_script(page), tmp_path, fast_home)
    assert code == 0, output[-6000:]


def is_excerpt(part: object, whole: object) -> bool:
    if isinstance(part, dict) and isinstance(whole, dict):
        return all(is_excerpt(value, whole.get(key)) for key, value in part.items())
    if isinstance(part, list) and isinstance(whole, list):
        return all(any(is_excerpt(item, candidate) for candidate in whole) for item in part)
    return part == whole


def test_readme_example_matches_actual_response(tmp_path: Path, fast_home: Path) -> None:
    readme = ROOT / "README.md"
    (shown,) = re.findall(r"(?ms)^```text\n(.*?)^```", readme.read_text("utf-8"))

    _, output = run_script(build_page_script(readme), tmp_path, fast_home)

    response, _ = json.JSONDecoder().raw_decode(output, output.index('{"totalSize"'))
    assert is_excerpt(json.loads(shown), response), response


def test_unexpected_exit_code_fails_documentation_script(tmp_path: Path, fast_home: Path) -> None:
    page = tmp_path / "page.md"
    for line, code in (("", 2), ("  # exit code 2", 0), ("  # exit code 3", 1)):
        page.write_text(f"```sh\nshardlift emulate --no-such-option{line}\n```\n")
        assert run_script(build_page_script(page), tmp_path, fast_home)[0] == code


def test_documented_make_targets_run_in_ci() -> None:
    in_ci = {"setup", *re.findall(r"^make (\S+)", (ROOT / ".ci/run").read_text(), re.MULTILINE)}  # all need `setup`
    lines = [
        line
        for page in PAGES
        for block in extract_shell_blocks(page)
        if block.startswith("make ")
        for line in block.splitlines()
    ]
    assert lines
    assert [line for line in lines if line.split()[0] != "make" or line.split()[1] not in in_ci] == []


def test_code_blocks_use_only_allowed_languages() -> None:
    """Other tests run the Python blocks. The other non-shell languages are for configuration, not commands."""
    for page in PAGES:
        languages = re.findall(r"^ *```(.*)\n(?s:.*?)^ *```$", page.read_text("utf-8"), re.MULTILINE)
        assert set(languages) <= {"sh", "yaml", "hcl", "text", *["python"] * (page.name in {"css.md", "emulator.md"})}
