"""Tests that every printed remedy is tested or has a documented exemption.

Printed `shardlift` commands must also use only options that exist.
"""

from __future__ import annotations

import re
import shlex
from pathlib import Path
from typing import Any

import pytest

from tests.support.remedies import sources
from tests.support.remedies.cases import CASES
from tests.support.remedies.ledger import LEDGER, Tried
from tests.support.remedies.reading import ways
from tests.support.tool_loader import load_tool

TESTS = Path(__file__).parents[2]


def test_the_ledger_has_each_request_and_command_that_the_source_prints() -> None:
    assert {name: entry.count for name, entry in LEDGER.items()} == sources.changes(), (
        "carry out the new remedy in a test, such as a case of tests/support/remedies/cases.py, "
        "and list it in ledger.py"
    )


def test_each_remedy_has_a_test_that_exists_or_a_reason() -> None:
    of_cases = {case.source for case in CASES.values()}
    assert of_cases <= LEDGER.keys()
    for name, entry in LEDGER.items():
        if not isinstance(entry, Tried):
            assert entry.why, name
        elif entry.test:
            file, _, function = entry.test.partition("::")
            assert f"def {function}(" in (TESTS / file).read_text("utf-8"), name
        else:
            assert name in of_cases


@pytest.fixture(scope="module")
def leaves() -> dict[str, Any]:
    with pytest.MonkeyPatch.context() as patch:
        return load_tool("reference", patch).leaves()


def mistake(line: str, leaves: dict[str, Any]) -> str | None:
    """Return the reason why the CLI would reject a command line, or None if it is valid.

    A command without arguments is only a mention of that command, so its required parameters are not checked.
    """
    words = shlex.split(re.split(r" [>|&]", line)[0].replace("\0", "VALUE"))
    name = next((one for one in (" ".join(words[:2]), words[0]) if one in leaves), None)
    if name is None:
        chosen = "VALUE" in words[:2] and (words[0] == "VALUE" or any(one.startswith(f"{words[0]} ") for one in leaves))
        return None if chosen or words[0].startswith("--") else "no such command"
    params = leaves[name].params
    options = {word: one for one in params for word in (*one.opts, *one.secondary_opts) if word.startswith("-")}
    places = [one for one in params if not one.opts[0].startswith("-")]
    rest, given, arguments = iter(words[len(name.split()) :]), [], []
    for word in rest:
        if not word.startswith("-"):
            arguments.append(word)
        elif word != "--help":
            if word not in options:
                return f"no option {word}"
            given.append(options[word])
            if not options[word].is_flag:
                next(rest, None)
    if len(arguments) > len(places) and not any(one.nargs == -1 for one in places):
        return "too many arguments"
    needed = [one for one in params if one.required or (name, one.name) == ("upgrade", "to")]  # checked at run time
    lacks = [one.name for one in needed if one not in (*given, *places[: len(arguments)])]
    return f"{lacks[0]} is missing" if arguments and lacks else None


def test_each_printed_command_of_ours_would_be_accepted(leaves: dict[str, Any]) -> None:
    printed = list(sources.own_commands())
    assert len(printed) > 150
    assert [(one.owner, one.text, why) for one in printed if (why := mistake(one.text, leaves))] == []


@pytest.mark.parametrize(
    "line", ["tasks show \0", "task show \0 --wacth", "task show \0 \0", "upgrade \0", "snapshot delete \0"]
)
def test_the_search_finds_a_wrong_command(line: str, leaves: dict[str, Any]) -> None:
    assert mistake(line, leaves)


def test_a_remedy_is_read_as_its_ways_out() -> None:
    remedy = 'see GET _tasks; or PUT a,b/_settings {"x": "a, or b"} and POST a/_open, or DELETE a, which deletes it'
    assert [(way.requests, way.admits_loss) for way in ways(remedy)] == [
        ([("GET", "/_tasks", None)], False),
        ([("PUT", "/a,b/_settings", {"x": "a, or b"}), ("POST", "/a/_open", None)], False),
        ([("DELETE", "/a", None)], True),
    ]
