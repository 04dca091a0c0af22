"""Tests that every printed remedy is tested or has a documented exemption.

Printed `shardlift` commands must also use only options that exist.
"""

import re
import shlex
from pathlib import Path
from typing import Any

import pytest

from tests.support.remedies import sources
from tests.support.remedies.cases import CASES
from tests.support.remedies.ledger import LEDGER, VerifiedRemedy
from tests.support.remedies.remedy_parser import parse_remedy_options
from tests.support.tool_loader import load_tool

pytestmark = pytest.mark.slow

TESTS = Path(__file__).parents[2]


def test_remedy_ledger_lists_every_suggested_write_request_and_shell_command() -> None:
    assert {name: entry.count for name, entry in LEDGER.items()} == sources.count_printed_changes(), (
        "carry out the new remedy in a test, such as a case of tests/support/remedies/cases.py, "
        "and list it in ledger.py"
    )


def test_every_remedy_has_test_or_documented_exemption() -> None:
    of_cases = {case.source for case in CASES.values()}
    assert of_cases <= LEDGER.keys()
    for name, entry in LEDGER.items():
        if not isinstance(entry, VerifiedRemedy):
            assert entry.reason, name
        elif entry.test:
            file, _, function = entry.test.partition("::")
            assert f"def {function}(" in (TESTS / file).read_text("utf-8"), name
        else:
            assert name in of_cases


@pytest.fixture(scope="module")
def leaves() -> dict[str, Any]:
    with pytest.MonkeyPatch.context() as patch:
        return load_tool("reference", patch).list_leaf_commands()


def find_usage_error(line: str, leaves: dict[str, Any]) -> str | None:
    """Return the reason why the CLI would reject a command line, or None if it is valid.

    A command without arguments is only a mention of that command, so its required parameters are not checked.
    """
    tokens = shlex.split(re.split(r" [>|&]", line)[0].replace("\0", "VALUE"))
    name = next((candidate for candidate in (" ".join(tokens[:2]), tokens[0]) if candidate in leaves), None)
    if name is None:
        chosen = "VALUE" in tokens[:2] and (
            tokens[0] == "VALUE" or any(candidate.startswith(f"{tokens[0]} ") for candidate in leaves)
        )
        return None if chosen or tokens[0].startswith("--") else "no such command"
    params = leaves[name].params
    options = {
        token: param for param in params for token in (*param.opts, *param.secondary_opts) if token.startswith("-")
    }
    positionals = [param for param in params if not param.opts[0].startswith("-")]
    rest, used_options, arguments = iter(tokens[len(name.split()) :]), [], []
    for token in rest:
        if not token.startswith("-"):
            arguments.append(token)
        elif token != "--help":
            if token not in options:
                return f"no option {token}"
            used_options.append(options[token])
            if not options[token].is_flag:
                next(rest, None)
    if len(arguments) > len(positionals) and not any(param.nargs == -1 for param in positionals):
        return "too many arguments"
    needed = [
        param for param in params if param.required or (name, param.name) == ("upgrade", "to")
    ]  # checked at run time
    missing = [param.name for param in needed if param not in (*used_options, *positionals[: len(arguments)])]
    return f"{missing[0]} is missing" if arguments and missing else None


def test_all_printed_shardlift_commands_are_valid(leaves: dict[str, Any]) -> None:
    printed = list(sources.iter_shardlift_commands())
    assert len(printed) > 150
    assert [
        (command.owner, command.text, error) for command in printed if (error := find_usage_error(command.text, leaves))
    ] == []


@pytest.mark.parametrize(
    "line", ["tasks show \0", "task show \0 --wacth", "task show \0 \0", "upgrade \0", "snapshot delete \0"]
)
def test_validator_detects_invalid_command(line: str, leaves: dict[str, Any]) -> None:
    assert find_usage_error(line, leaves)


def test_remedy_is_parsed_into_alternatives() -> None:
    remedy = 'see GET _tasks; or PUT a,b/_settings {"x": "a, or b"} and POST a/_open, or DELETE a, which deletes it'
    assert [(option.requests, option.has_deletion_warning) for option in parse_remedy_options(remedy)] == [
        ([("GET", "/_tasks", None)], False),
        ([("PUT", "/a,b/_settings", {"x": "a, or b"}), ("POST", "/a/_open", None)], False),
        ([("DELETE", "/a", None)], True),
    ]
