"""Tests that every regular expression in the product runs in linear time.

Python holds the GIL while it matches, so one slow pattern stalls the whole server and lets its leases expire.
"""

import ast
import importlib
import re
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

import shardlift
import trials
from shardlift.planning.allocation.filters import FilterableNode, is_filter_match
from tests.support.regex_steps import StepCountingMatcher

pytestmark = pytest.mark.slow

SOURCE = Path(shardlift.__file__).parent
TRIALS = Path(trials.__file__).parent
METHODS = {"match", "fullmatch", "search", "sub", "subn", "split", "findall", "finditer"}
# Files with a slow or dynamically built pattern, and why neither a request nor a cluster user can exploit it.
EXEMPT = {
    "hosts/compose/image_edits.py": "literal versions and names, searched in the operator's own Compose files",
    "hosts/configuration/moved_settings.py": "a choice of the literal names of hosts",
    "hosts/relocation/node_certificates.py": "only the operator's configuration of a node",
    "hosts/ssh/ssh_config.py": "only the operator's ssh_config",
    "model/values/names.py": "fnmatch makes the pattern; a test below tries it",
    "releases/removed_settings.py": "names from our own list, where each star stands between dots",
}


def iter_regex_uses(file: Path) -> Iterator[tuple[int, re.Pattern[Any] | None, str]]:
    """Yield (line, pattern, method) for each regex use in the file. The pattern is None if it is built dynamically."""
    nodes = list(ast.walk(ast.parse(file.read_text("utf-8"))))
    calls = [(node, node.func) for node in nodes if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute)]
    names = {node.value: ast.unparse(node.targets[0]) for node in nodes if isinstance(node, ast.Assign)}
    for call, function in calls:
        if ast.unparse(function.value) != "re" or function.attr not in {*METHODS, "compile"}:
            continue
        used = {attribute.attr for _, attribute in calls if ast.unparse(attribute.value) == names.get(call)} & METHODS
        for method in [function.attr] if function.attr != "compile" else sorted(used) or ["finditer"]:
            yield call.lineno, _compile_pattern(file, call), method


def _compile_pattern(file: Path, call: ast.Call) -> re.Pattern[Any] | None:
    package = SOURCE if file.is_relative_to(SOURCE) else TRIALS
    module = importlib.import_module(".".join(file.relative_to(package.parent).with_suffix("").parts))
    arguments = [*call.args[1:], *(keyword.value for keyword in call.keywords)]
    flags = [
        text for argument in arguments if re.fullmatch(r"re\.[A-Z]+( \| re\.[A-Z]+)*", text := ast.unparse(argument))
    ]
    try:
        pattern: re.Pattern[Any] = eval(f"re.compile({', '.join([ast.unparse(call.args[0]), *flags])})", vars(module))
    except NameError:
        return None
    return pattern


def list_slow_patterns(file: Path) -> list[str]:
    slow_patterns = []
    for line, pattern, method in iter_regex_uses(file):
        text = (
            "texts that this test cannot know"
            if pattern is None
            else StepCountingMatcher(pattern, method).find_superlinear_input()
        )
        slow_patterns += [f"{file}:{line}: {method} is slow on {text}"] if text else []
    return slow_patterns


def test_all_regexes_run_in_linear_time() -> None:
    r"""Fail on any regular expression that needs more than a linear number of steps.

    To fix a pattern, bound its repetitions, or let it match only at the start of a run: `(?<!\s)\s+x`. A dynamically
    built pattern needs an entry in `EXEMPT`.
    """
    sources = sorted((*SOURCE.rglob("*.py"), *TRIALS.rglob("*.py")))
    files = [path for path in sources if re.search(r"\bre\.", path.read_text("utf-8"))]
    assert SOURCE / "model" / "values" / "times.py" in files
    exempt = {SOURCE / name for name in EXEMPT}
    slow_patterns = [line for file in files if file not in exempt for line in list_slow_patterns(file)]
    assert not slow_patterns, "\n".join(slow_patterns)
    assert [name for name in EXEMPT if not list_slow_patterns(SOURCE / name)] == [], "these need no exemption"


@pytest.mark.parametrize(
    ("pattern", "method", "slow"),
    [
        (r"\s*%$", "sub", True),
        (r"\s*%$", "match", False),
        (r"(?<!\s)\s*%$", "sub", False),
        (r"(a+)+b", "fullmatch", True),
        (r"\d+\.?\d*x", "fullmatch", True),
        (r"<b>(.*?)</b>", "findall", True),
        (r"[a-z]{1,64}=", "search", False),
        (r"\w+(,\w+)*", "fullmatch", False),
    ],
)
def test_step_counter_detects_slow_patterns(pattern: str, method: str, slow: bool) -> None:
    assert (StepCountingMatcher(re.compile(pattern), method).find_superlinear_input() is not None) == slow


def test_filter_with_many_wildcards_terminates() -> None:
    """Allocation filters are untrusted input, because anyone who can create an index can set them.

    If each wildcard were translated to `.*`, this test would run for years.
    """
    node = SimpleNamespace(name="a" * 60 + "[?]")
    for end, hit in (("b", False), ("[?]", True), ("???", False)):
        assert is_filter_match(cast("FilterableNode", node), "_name", ("*a" * 30 + end,), "include") == hit
