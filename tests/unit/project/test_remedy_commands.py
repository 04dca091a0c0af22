"""Tests that errors returned by the API list the commands in their remedy as structured data."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

SOURCE = Path(__file__).parents[3] / "src" / "shardlift"
# These errors occur in the CLI or while a process starts, so only a terminal shows them.
LOCAL = re.compile(
    r"(background|cli|config|demo|system)/|server/worker|service/(home/(backups|profile)|startup)"
    r"|store/(encryption|migrations|postgresql)"
)
COMMAND = re.compile(r"`(\{command\(|shardlift (?!docs ))")  # `shardlift docs` is a reference to the manual


def find_plain_strings(value: ast.expr) -> Iterator[ast.expr]:
    match value:
        case ast.Constant() | ast.JoinedStr():
            yield value
        case ast.IfExp(body=first, orelse=second) | ast.BoolOp(values=[first, second]):
            yield from (*find_plain_strings(first), *find_plain_strings(second))


def find_remedies(file: Path) -> Iterator[ast.expr]:
    for node in ast.walk(ast.parse(file.read_text())):
        match node:
            case ast.keyword(arg="remedy") | ast.Assign(targets=[ast.Name(id="remedy")]):
                yield from find_plain_strings(node.value)


def test_remedies_with_commands_use_advise_helper() -> None:
    remedies = {
        f"{name}:{remedy.lineno}": ast.unparse(remedy)
        for file in SOURCE.rglob("*.py")
        if not LOCAL.match(name := file.relative_to(SOURCE).as_posix())
        for remedy in find_remedies(file)
    }
    assert len(remedies) > 100
    assert [location for location, text in remedies.items() if COMMAND.search(text)] == []
