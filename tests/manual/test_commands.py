"""Tests that each shell block in the manual runs as written, unless a marker skips it.

See CONTRIBUTING.md for the rules.
"""

import re
from pathlib import Path

import pytest

from tests.support.manual_scripts import build_page_script, extract_shell_blocks, parse_shell_blocks, run_script

ROOT = Path(__file__).parents[2]
PAGES = sorted((*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")))
# test_responses.py runs the commands of these pages, and also compares their responses.
PAGES_WITH_RESPONSES = (ROOT / "README.md", ROOT / "docs/css.md")
SCRIPT_PAGES = [page for page in PAGES if page not in PAGES_WITH_RESPONSES and build_page_script(page)]


@pytest.mark.parametrize("page", SCRIPT_PAGES, ids=lambda page: page.name)
def test_documented_commands_succeed(page: Path, tmp_path: Path, fast_home: Path) -> None:
    code, output = run_script(build_page_script(page), tmp_path, fast_home)
    assert code == 0, output[-6000:]


def test_unexpected_exit_code_fails_documentation_script(tmp_path: Path, fast_home: Path) -> None:
    page = tmp_path / "page.md"
    expect = "<!-- test: `emulate` exits with code {} -->\n".format
    for marker, code in (("", 2), (expect(2), 0), (expect(3), 1), ("<!-- test: skip -->\n\n", 0)):
        page.write_text(f"{marker}```sh\nshardlift emulate --no-such-option    # a comment\n```\n")
        assert run_script(build_page_script(page), tmp_path, fast_home)[0] == code


def test_runnable_doc_examples_never_use_names_of_adopted_clusters() -> None:
    """If `cluster create` is refused, a shell still runs the remaining lines of a pasted block."""
    adopted = {name for page in PAGES for name in re.findall(r"cluster adopt ([a-z]\S*)", page.read_text("utf-8"))}
    assert adopted
    assert [page.name for page in PAGES if adopted & set(build_page_script(page).split())] == []


def test_examples_for_real_sites_never_use_names_of_simulated_clusters() -> None:
    blocks = [block for page in PAGES for block in extract_shell_blocks(page)]
    simulated = {name for block in blocks for name in re.findall(r"cluster create (\S+) .*--driver sim", block)}
    skipped = [block.text for page in PAGES for block in parse_shell_blocks(page) if block.is_skipped]
    assert simulated
    assert skipped
    assert [block for block in skipped if simulated & set(block.split())] == []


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
    assert "test" in in_ci & {*re.findall(r"^make (\S+)", (ROOT / "README.md").read_text("utf-8"), re.MULTILINE)}
    assert [line for line in lines if line.split()[0] != "make" or line.split()[1] not in in_ci] == []


def test_code_blocks_use_only_allowed_languages() -> None:
    """Other tests run the Python blocks. The other non-shell languages are for configuration, not commands."""
    for page in PAGES:
        languages = re.findall(r"^ *```(.*)\n(?s:.*?)^ *```$", page.read_text("utf-8"), re.MULTILINE)
        assert set(languages) <= {"sh", "yaml", "hcl", "text", *["python"] * (page.name == "css.md")}
