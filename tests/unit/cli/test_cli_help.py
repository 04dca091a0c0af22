"""Tests that help output fits in 80 columns, has valid examples, and shows no Python types."""

import re
import shlex

import pytest

from shardlift.cli.help.pages import describe_parameters, list_command_examples, load_help_texts
from shardlift.cli.main import COMMANDS
from tests.support.terminal import find_overlong_lines
from tests.support.tool_loader import load_tool


@pytest.fixture(scope="module")
def leaves():
    with pytest.MonkeyPatch.context() as patch:
        return load_tool("reference", patch).list_leaf_commands()


@pytest.fixture
def help_of(shardlift, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    return lambda name: shardlift(*name.split(), "--help")[1]


def test_top_level_help_shows_quick_start_and_command_groups(shardlift, help_of, wording):
    assert sorted(" ".join(load_help_texts()["command_groups"].values()).split()) == sorted(COMMANDS)
    lines = help_of("").splitlines()
    assert lines[:7] == wording
    assert lines[7].split()[0] == "status"
    code, out, _ = shardlift()
    assert (code, out.rstrip()) == (2, "\n".join(lines).rstrip())


@pytest.mark.slow
def test_help_fits_80_columns_and_shows_no_python_types(help_of, leaves):
    for name in ("", *COMMANDS, *leaves):
        page = help_of(name)
        assert find_overlong_lines(page, 80) == [], name
        assert not re.search(r"<(bool|str|int|list)|\bNone\b", page), name


def test_each_command_has_two_valid_examples(leaves):
    assert load_help_texts()["examples"].keys() == leaves.keys()
    for name, command in leaves.items():
        assert len(set(list_command_examples(name))) == 2, name
        for example in list_command_examples(name):
            command.make_context(name, shlex.split(example)[1 + len(name.split()) :])


def test_options_referenced_in_help_exist(leaves):
    options = {
        f"{at}{param.opts[0]}" for name, its in leaves.items() for param in its.params for at in ("", f"{name} ")
    }
    assert {*load_help_texts()["values"], *" ".join(load_help_texts()["option_groups"].values()).split()} <= options


def test_help_groups_options_and_shows_metavars(help_of, wording):
    page = help_of("upgrade")
    titles = re.findall(r"^([A-Z][a-z ]+)\n  ", page, re.MULTILINE)
    assert titles == wording
    assert re.findall(r"^  --batch-size N .*(?:\n {6}.*)*", page, re.MULTILINE)[0] == wording
    assert "--to ZONES" in help_of("migrate")


@pytest.mark.parametrize(
    ("typed", "suggested"),
    [
        ("help tutorial", "shardlift --help"),
        ("logs prod", "shardlift task show prod --verbose"),
        ("task cancel prod", "shardlift task abort prod"),
        ("upgrade prod --dry-run", "shardlift check CLUSTER --to VERSION"),
        ("restore prod nightly", "shardlift snapshot restore prod nightly"),
    ],
)
def test_commands_from_other_tools_get_a_suggestion(shardlift, typed: str, suggested: str):
    code, error, _ = shardlift(*typed.split(), "--json")
    assert (code, error["commands"][0]) == (2, suggested)


def test_missing_argument_error_lists_choices_on_one_line(shardlift):
    code, _, error = shardlift("cluster", "role")
    assert (code, "elasticsearch, opensearch" in error) == (2, True)


@pytest.mark.parametrize(
    ("alias", "original"),
    [
        ("-h", "--help"),
        ("task watch -h", "task watch --help"),
        ("help", "--help"),
        ("help help", "--help"),
        ("help task", "task --help"),
        ("help task watch", "task watch --help"),
        ("help rollback", "task rollback --help"),
        ("help restart prod --node", "restart --help"),
        ("--url http://127.0.0.1:1 help status", "status --help"),
        ("version", "--version"),
    ],
)
def test_help_and_version_have_their_usual_aliases(shardlift, alias: str, original: str):
    assert shardlift(*alias.split()) == (0, shardlift(*original.split())[1], "")


def test_upgrade_help_shows_required_target_and_never_suggests_waiving_snapshot(help_of, leaves):
    assert "Usage: shardlift upgrade CLUSTER [CLUSTER...] --to VERSION" in help_of("upgrade")
    assert not any("--no-snapshot" in example for example in list_command_examples("upgrade"))
    groups = describe_parameters("upgrade", leaves["upgrade"])
    assert dict(groups["Options"])["--to VERSION"].endswith("Required.")
    assert {"--if-needed", "--yes"} <= dict(groups["Automation"]).keys()


def test_shared_option_does_not_describe_a_different_command(leaves):
    commands_by_help: dict[str, list[str]] = {}
    for name, command in leaves.items():
        for param in command.params:
            commands_by_help.setdefault(param.help or "", []).append(name)
    assert [text for text, names in commands_by_help.items() if any(f"`{name}`" in text for name in names)] == []
