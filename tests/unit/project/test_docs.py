"""Tests that the manual matches the code."""

import fnmatch
import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest

from shardlift.admission.checks.check import CLUSTER_FREE
from shardlift.cli.main import COMMANDS
from shardlift.manual import (
    get_manual_text,
    load_manual_pages,
    load_table_of_contents,
    make_heading_anchor,
    parse_headings,
)
from shardlift.model import Gates, Strategy, SubStep, WaitAction, build_wait_commands
from shardlift.planning.advice import blocked_copies
from shardlift.planning.estimates import new_indices
from shardlift.planning.gates import report_unknown_gates
from shardlift.service.tasks.moves import ZONE_KNOWN
from tests.support.databases.old_state_dirs import STATE_DIR_ARCHIVES
from tests.support.manual_tables import ROOT, read_table_rows
from tests.support.tool_loader import load_tool

DOCUMENTS = sorted((*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")))
# A name that CONTRIBUTING.md forbids, and the build output.
NOT_SOURCE_PATHS = {"utils.py", "dist/"}


def extract_anchors(text: str) -> set[str]:
    return {make_heading_anchor(title) for _, _, title in parse_headings(text)}


@pytest.fixture(scope="module")
def reference() -> Any:
    with pytest.MonkeyPatch.context() as patch:
        return load_tool("reference", patch)


@pytest.fixture(scope="module")
def commands(reference: Any) -> dict[str, set[str]]:
    """Return a mapping from each CLI command to its option names."""
    return {
        command_name: {"--help"} | {name for param in command.params for name in (*param.opts, *param.secondary_opts)}
        for command_name, command in reference.list_leaf_commands().items()
    }


def iter_code_snippets(text: str) -> Iterator[str]:
    """Yield each line of the shell code blocks and each inline code span."""
    for block in re.findall(r"^```sh\n(.*?)^```", text, re.DOTALL | re.MULTILINE):
        yield from (line.partition("#")[0] for line in block.splitlines())
    prose = re.sub(r"^```.*?^```", "", text, flags=re.DOTALL | re.MULTILINE)
    yield from (
        " ".join(piece.split()) for piece in re.findall(r"`([^`]+)`", re.sub(r"``.+?``|(?m:^<!--.*)", "", prose))
    )


def test_generated_doc_sections_are_up_to_date(reference: Any):
    texts = {path.name: path.read_text("utf-8") for path in DOCUMENTS if path.parent.name == "docs"}
    assert set(re.findall(r"<!-- generated: (\S+) -->", "".join(texts.values()))) == reference.LISTS.keys()
    assert [name for name, text in texts.items() if reference.regenerate_lists(text) != text] == [], "run `make docs`"


def test_standalone_rules_and_gates_are_documented():
    outside = {blocked_copies.RULE, new_indices.RULE, CLUSTER_FREE, ZONE_KNOWN}
    assert outside <= extract_anchors((ROOT / "docs/rules.md").read_text("utf-8"))
    gates = Gates(search_latency_ms=1, write_latency_ms=1, rejections=1, heap_percent=1, disk_percent=1)
    documented = {row[1].strip("`") for row in read_table_rows("docs/control.md", "`[a-z_]+`")}
    assert documented == {finding.rule for finding in report_unknown_gates(gates, "?")}


@pytest.mark.parametrize("path", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))
def test_documented_commands_options_and_make_targets_exist(path: Path, commands: dict[str, set[str]]):
    targets = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text("utf-8"), re.MULTILINE))
    groups = "|".join(COMMANDS)
    for code in iter_code_snippets(path.read_text("utf-8")):
        assert set(re.findall(r"^make ([a-z-]+)\b(?!NAME)", code)) <= targets, code
        if chosen := re.match(r"make (bench|test)(?: NAME|-long SUITE)=([a-z-]+)", code):
            assert "-".join(chosen.groups()) in targets, code
        match = re.search(rf"(?:(?:^|sudo |bin/|&& )shardlift (?:--url \S+ )?|^(?=(?:{groups}) ))([a-z][^&|]*)", code)
        words = match[1].split() if match else []
        if len(words) > 1 or not set(words) <= COMMANDS.keys():  # prose can mention a command group on its own
            name = next((" ".join(words[:count]) for count in (1, 2) if " ".join(words[:count]) in commands), None)
            assert name is not None, code
            assert {word for word in words if word.startswith("--")} <= commands[name], code


def test_every_command_has_json_option_and_short_help(reference: Any, commands: dict[str, set[str]]):
    assert [name for name, options in commands.items() if "--json" not in options] == []
    assert [name for name, command in reference.list_leaf_commands().items() if not command.get_short_help_str()] == []


def test_command_reference_lists_every_visible_option(reference: Any):
    known = load_manual_pages()
    for name, command in reference.list_leaf_commands().items():
        section = get_manual_text(known, f"commands#{make_heading_anchor(name)}")
        options = {
            option for param in command.params if not param.hidden for option in param.opts if option.startswith("--")
        }
        assert options - {"--json"} <= set(re.findall(r"--[\w-]+", section)), name


def test_manual_mentions_no_earlier_builds():
    pages = {
        name: text for name, text in load_manual_pages().items() if not name.startswith(("changelog", "advisories/"))
    }
    assert [name for name, text in pages.items() if any(build in text for build in STATE_DIR_ARCHIVES)] == []


def test_every_page_is_listed_for_its_audience():
    for index, directory in ((ROOT / "README.md", "docs"), (ROOT / "docs/dev/README.md", "docs/dev")):
        linked = {index.parent / to for to in re.findall(r"\]\(([^)#]+)", index.read_text("utf-8"))}
        assert set((ROOT / directory).glob("*.md")) - linked <= {index}


def test_guide_is_short_enough_to_read_through():
    pages = load_manual_pages()
    guide = next(iter(load_table_of_contents(pages).values()))
    assert sum(len(pages[name].split()) for name in guide) < 10_000


def test_changelog_links_to_every_advisory():
    linked = re.findall(r"\(docs/advisories/([^)#]+)", (ROOT / "CHANGELOG.md").read_text("utf-8"))
    assert set(linked) == {path.name for path in (ROOT / "docs/advisories").iterdir()}


def test_every_strategy_and_sub_step_is_documented():
    steps = [(int(row[0]), row[1]) for row in read_table_rows("docs/how-it-works.md", r"\d+")]
    assert steps == [(step, step.title) for step in SubStep]
    assert {row[0].strip("`") for row in read_table_rows("docs/tasks.md", "`.*`") if row[3:]} == {
        "--strategy",
        *Strategy,
    }


def test_linked_files_exist():
    links = [(path, to) for path in DOCUMENTS for to in re.findall(r"\]\(([^)#:]+)\)", path.read_text("utf-8"))]
    assert len(links) > 100
    assert [(str(path.relative_to(ROOT)), to) for path, to in links if not (path.parent / to).exists()] == []


def list_documented_names(pattern: str, documents: Iterable[Path] = DOCUMENTS) -> set[str]:
    """Return the code spans in the documents that match a regular expression."""
    snippets = (code for path in documents for code in iter_code_snippets(path.read_text("utf-8")))
    return {code for code in snippets if re.fullmatch(pattern, code)}


def list_path_suffixes() -> set[str]:
    """Return each way to name a project file or directory, such as `store/tables.py`, `tables.py` and `store/`."""
    suffixes = {path.name for path in ROOT.iterdir()}
    for top in ("src", "tests", "tools", "trials", "benchmarks", "docs", "deploy", "requirements"):
        for directory, _, files in os.walk(ROOT / top):
            parts = Path(directory).relative_to(ROOT).parts
            if "__pycache__" in parts or not files:  # a moved package leaves its bytecode behind
                continue
            for start in range(len(parts) + 1):
                suffixes.update("/".join((*parts[start:], name)) for name in files)
                suffixes.update("/".join(parts[start:end]) + "/" for end in range(start + 1, len(parts) + 1))
    return suffixes


def test_documented_source_paths_exist():
    """On the pages for operators, only Python files are source paths."""
    for_maintainers = [ROOT / "CONTRIBUTING.md", *ROOT.glob("docs/dev/**/*.md")]
    names = list_documented_names(r"[\w*/]+\.py")
    names |= list_documented_names(r"\w[\w*/-]*(/|\.(sh|toml|html|md))", for_maintainers)
    assert len(names) > 100
    existing = list_path_suffixes()
    assert {name for name in names - existing - NOT_SOURCE_PATHS if not fnmatch.filter(existing, name)} == set()


def test_every_environment_variable_is_documented():
    """Settings are in a generated list. This finds the variables that the code reads or sets by name."""
    source = "\n".join(path.read_text("utf-8") for path in (ROOT / "src").rglob("*.py"))
    variables = set(re.findall(r'"(SHARDLIFT_\w+)"', source)) | set(re.findall(r'environ\.get\("(\w+)"', source))
    assert {"SHARDLIFT_SUDO_PASSWORD", "JAVA_HOME"} <= variables
    manual = "\n".join(path.read_text("utf-8") for path in ROOT.glob("docs/*.md"))
    standard = {"PATH", "HOME", "DISPLAY", "WAYLAND_DISPLAY"}
    assert variables - standard - set(re.findall(r"`([A-Z_]+)", manual)) == set()


def test_test_markers_are_invisible_to_readers():
    visible = re.compile(r"# (?:Needs a real site|exit code \d)")
    misplaced = re.compile(r"^ +<!-- test:|^<!-- test:.*\n(?!\n*(?:<!-- test:|```sh\n))", re.MULTILINE)
    texts = {path: path.read_text("utf-8") for path in DOCUMENTS}
    assert [path for path, text in texts.items() if visible.search(text) or misplaced.search(text)] == []


def test_documented_decorators_exist():
    source = "\n".join(path.read_text("utf-8") for path in (ROOT / "src").rglob("*.py"))
    decorators = list_documented_names(r"@[a-z_]+") - {"@variables"}  # the syntax of .http files
    assert "@rule" in decorators
    assert decorators - set(re.findall(r"@\w+", source)) == set()


def test_linked_sections_exist():
    links = [
        (path, to, section)
        for path in DOCUMENTS
        for to, section in re.findall(r"\]\(([^)#:]*)#([^)]+)\)", path.read_text("utf-8"))
    ]
    assert len(links) > 20
    broken = [
        (path.name, to, section)
        for path, to, section in links
        if section not in extract_anchors((path.parent / to if to else path).read_text("utf-8"))
    ]
    assert broken == []


def test_changelog_is_available_as_docs_page():
    assert (
        get_manual_text(load_manual_pages(), "changelog")
        == get_manual_text(load_manual_pages(), "../CHANGELOG.md")
        == (ROOT / "CHANGELOG.md").read_text().rstrip()
    )


@pytest.mark.slow
def test_docs_pages_referenced_in_source_exist():
    """Messages refer to pages as `shardlift docs PAGE`, because most users have no source checkout."""
    known, referenced = load_manual_pages(), set()
    for path in (*(ROOT / "src").rglob("*.*"), *(ROOT / "trials").rglob("*.*")):
        if path.suffix in {".py", ".html", ".sh", ".toml"}:
            referenced |= set(re.findall(r"shardlift docs ([\w/#-]+)", path.read_text("utf-8")))
    assert len(referenced) > 5
    for page in referenced - {"PAGE"}:
        get_manual_text(known, page)
    for path in (*(ROOT / "src").rglob("*.py"), *(ROOT / "trials").rglob("*.py")):
        for name in re.findall(r"\bdocs/([a-z_/-]+\.md)", path.read_text("utf-8")):
            assert (ROOT / "docs" / name).exists(), (path, name)


def test_commands_suggested_for_waiting_tasks_exist(commands: dict[str, set[str]]):
    for command in build_wait_commands(WaitAction, {"task_id": "T", "cluster": "C", "image": "I"}):
        words = command.removeprefix("shardlift ").split()
        name = next(" ".join(words[:count]) for count in (1, 2) if " ".join(words[:count]) in commands)
        assert {word for word in words if word.startswith("--")} <= commands[name], command
