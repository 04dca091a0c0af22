"""Tests of the source layout: package subjects, unique class names, and the location of shared test code."""

import ast
import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
TESTS = ROOT / "tests"
TEST_MODULE = re.compile(r"\b(test_\w+|conftest)\b")
PUBLIC_CLASS = re.compile(r"^class ([A-Z]\w*)", re.MULTILINE)


def find_test_imports(source: str) -> Iterator[str]:
    """Yield each statement that imports a test module or a `conftest.py`."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import | ast.ImportFrom):
            statement = ast.unparse(node)
            if TEST_MODULE.search(statement):
                yield statement


@pytest.mark.slow
def test_no_module_imports_a_test_module() -> None:
    files = [file for name in ("benchmarks", "tests", "tools", "trials") for file in (ROOT / name).rglob("*.py")]
    assert Path(__file__) in files
    violations = [f"{file}: {statement}" for file in files for statement in find_test_imports(file.read_text("utf-8"))]
    assert violations == [], "move the shared code to tests/support"


@pytest.mark.parametrize(
    "statement",
    [
        "import tests.unit.test_a",
        "from tests.unit import test_a",
        "from .test_a import b",
        "from tests.conftest import b",
    ],
)
def test_each_form_of_import_is_detected(statement: str) -> None:
    assert list(find_test_imports(f"def helper(): {statement}")) == [statement]


def test_all_helper_modules_are_in_the_support_package() -> None:
    helpers = [file for file in TESTS.rglob("*.py") if file.stem != "__init__" and not TEST_MODULE.fullmatch(file.stem)]
    assert [file for file in helpers if not file.is_relative_to(TESTS / "support")] == []


def test_public_class_names_are_unique() -> None:
    files_by_name = defaultdict(list)
    for file in (file for name in ("src", "trials") for file in (ROOT / name).rglob("*.py")):
        for name in PUBLIC_CLASS.findall(file.read_text("utf-8")):
            files_by_name[name].append(file)
    assert "Task" in files_by_name
    assert {name: files for name, files in files_by_name.items() if len(files) > 1} == {}


def test_source_layout_page_lists_each_package_with_its_subject() -> None:
    table = (ROOT / "docs/dev/source-layout.md").read_text("utf-8")
    subjects = dict(re.findall(r"^\| `(\w+)/` \| ([^|]+) \|.*\|$", table, re.MULTILINE))
    assert subjects == {
        file.parent.name: ast.get_docstring(ast.parse(file.read_text("utf-8"))).partition(".")[0]
        for file in ROOT.glob("src/shardlift/*/__init__.py")
    }


def test_host_agent_page_lists_each_verb_once_with_an_existing_file() -> None:
    shell = ROOT / "src/shardlift/hosts/agent/shell"
    validation = (shell / "main.sh").read_text("utf-8").partition("case $verb in\n")[2].partition("esac")[0]
    verbs = [verb for line in re.findall(r"^    ([a-z| -]+)\)", validation, re.MULTILINE) for verb in line.split(" | ")]
    page = (ROOT / "docs/dev/host-agent.md").read_text("utf-8")
    rows = re.findall(r"^\| (`[a-z`, -]+`) \| `(\w+\.sh)` \|", page, re.MULTILINE)
    assert "discard" in verbs
    assert sorted(verb.strip("`") for names, _ in rows for verb in names.split(", ")) == sorted(verbs)
    assert [file for _, file in rows if not (shell / file).is_file()] == []


def test_tools_page_lists_each_script() -> None:
    page = (ROOT / "docs/dev/tools.md").read_text("utf-8")
    assert [file.name for file in (ROOT / "tools").iterdir() if file.is_file() and f"`{file.name}`" not in page] == []
