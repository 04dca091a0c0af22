"""Tests that the list of weakened guards matches the verification table, the source and the fast tests.

long/trials/test_weakened_guards.py injects the bugs.
"""

import ast
from functools import cache

import pytest

from tests.support.manual_tables import read_table_rows
from tests.support.weakened_guards import ROOT, WEAKENED_GUARDS, WeakenedGuard

SECTIONS = {"**Nodes**", "**Rollback**", "**Indices and snapshots**"}


def list_guarded_rows() -> list[str]:
    """Return the first cell of each row in the sections that `make test` must guard."""
    sections: dict[str, list[str]] = {}
    rows: list[str] = []
    for first, *_ in read_table_rows("docs/dev/decisions/verification.md", ".*"):
        if first.startswith("**"):
            rows = sections[first] = []
        else:
            rows.append(first)
    return [row for name in SECTIONS for row in sections[name]]


@cache
def list_fast_tests(file: str) -> list[str]:
    """Return the names of a file's tests that have no `slow` marker, not even on the module or on one case."""
    body = ast.parse((ROOT / file).read_text("utf-8")).body
    module_markers = [
        node for node in body if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "pytestmark"
    ]
    return [
        node.name
        for node in body
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and not any("mark.slow" in ast.unparse(marker) for marker in (*module_markers, *node.decorator_list))
    ]


def test_each_row_of_verification_table_has_weakened_guard() -> None:
    assert {guard.row for guard in WEAKENED_GUARDS} == {*list_guarded_rows()}, "update tests/data/weakened_guards.toml"


@pytest.mark.parametrize("guard", WEAKENED_GUARDS, ids=lambda guard: guard.bug)
def test_weakened_guard_matches_source_and_names_fast_test(guard: WeakenedGuard) -> None:
    assert guard.weakened in guard.weaken_source()
    file, _, name = guard.test.partition("::")
    assert file.startswith(("tests/unit/", "tests/flows/"))
    assert name in list_fast_tests(file)
