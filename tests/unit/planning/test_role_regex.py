"""Tests for the regular expressions in roles. long/engines/test_exposed_indices.py compares with real nodes."""

import re
from itertools import product

import pytest

from shardlift.model import EngineKind
from shardlift.planning.reindex.role_regex import match_regex

ES, OS = EngineKind.ELASTICSEARCH, EngineKind.OPENSEARCH
NAMES = ["".join(chars) for length in range(5) for chars in product("ab1-", repeat=length)]


@pytest.mark.parametrize(
    "expression",
    [
        r"(?!a-)[a-z].*",
        r"^(?:a|b-)+\d?$",
        r".*(?<!-1)",
        r"(?=.*b)\w{2,3}-?",
        r"[^a\d]{2,}|a{3}|",
        r"(a*)*?\-[b-]",
        r".(?<=a|b)\D*",
    ],
)
def test_java_expression_matches_as_in_python(expression: str) -> None:
    matches = [name for name in NAMES if match_regex(expression, name, OS)]
    assert matches == [name for name in NAMES if re.fullmatch(expression, name)]


@pytest.mark.parametrize(
    ("expression", "equivalent"),
    [("~(a-.*)", "(?!a-).*"), ("@&~(@1)&a@", "a.*(?<!1)"), ("a~b-", "a(?!b-$).*-"), ("#|b", "b"), ("^a|b", "b")],
)
def test_lucene_operators(expression: str, equivalent: str) -> None:
    matches = [name for name in NAMES if match_regex(expression, name, ES)]
    assert matches == [name for name in NAMES if re.fullmatch(equivalent, name)]


@pytest.mark.parametrize(
    ("expression", "engine"),
    [
        *((text, OS) for text in (r"(a)\1", "a*+", r"\p{L}", "[a-z&&[^b]]", "(?i)a", "(a", "a)", "[a", "(" * 5000)),
        *((text, ES) for text in ("a<1-5>", '"a"', "~" * 5000, "(?!b)a")),
    ],
    ids=lambda value: value[:12],
)
def test_other_syntax_is_unknown(expression: str, engine: EngineKind) -> None:
    assert match_regex(expression, "a", engine) is None


def test_expression_that_makes_other_matchers_backtrack_is_decided() -> None:
    assert match_regex("((a+)+)+b", "a" * 60, OS) is False


@pytest.mark.slow
def test_evaluation_of_a_costly_expression_gives_up() -> None:
    assert match_regex("((.*){999}){999}" * 50, "a" * 255, ES) is None
