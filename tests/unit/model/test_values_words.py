"""Tests for parsing lists, choices and paths from user input."""

from __future__ import annotations

from pathlib import Path

import pytest

from shardlift.cli.options.common import types_of, words_of
from shardlift.cli.options.tokens import api_key_of
from shardlift.config.home import home_named
from shardlift.errors import UsageError
from shardlift.model import EngineKind, InstanceType, Leftovers, OnBreach, Strategy
from shardlift.model.values import Choice, listed
from shardlift.model.values.names import near
from shardlift.model.values.paths import expanded


@pytest.mark.parametrize(
    ("typed", "parts"),
    [
        ("a,b", ("a", "b")),
        (" a, b ,, ", ("a", "b")),
        ('"a", \u201cb\u201d', ("a", "b")),
        (["a", " b, c"], ("a", "b", "c")),
        ("a;b", ("a;b",)),  # index names can contain a semicolon
        ("", ()),
    ],
)
def test_a_list_may_have_spaces_and_quotes(typed: object, parts: tuple[str, ...]) -> None:
    assert listed(typed) == parts


@pytest.mark.parametrize(
    ("typed", "choice"),
    [
        ("In_Place", Strategy.IN_PLACE),
        ("in-place", Strategy.IN_PLACE),
        ("inplace", Strategy.IN_PLACE),
        ("in place", Strategy.IN_PLACE),
        (" DRAIN ", Strategy.DRAIN),
        ("OpenSearch", EngineKind.OPENSEARCH),
        ("ESS_Cold", InstanceType.COLD),
        ("go_on", Leftovers.GO_ON),
        ("Pause", OnBreach.PAUSE),
    ],
)
def test_a_choice_may_have_any_spelling(typed: str, choice: Choice) -> None:
    assert type(choice)(typed) is choice


@pytest.mark.parametrize("typed", ["", "inplac", "fast"])
def test_another_word_is_no_choice(typed: str) -> None:
    with pytest.raises(ValueError, match="is not a valid Strategy"):
        Strategy(typed)


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("Books", ["books"]),
        ("log_eu", ["log-eu"]),
        ("boks", ["books"]),
        ("log", ["log-eu", "log-us"]),
        ("esn-2", ["shop-ess-esn-2-1"]),
        ("prod", []),
        ("", []),
    ],
)
def test_the_names_that_a_person_may_have_meant(typed: str, meant: list[str]) -> None:
    assert near(typed, ["books", "log-eu", "log-us", "shop-ess-esn-2-1", "shop-ess-esn-21-1"]) == meant


def test_node_types_have_the_names_of_css_and_of_both_engines() -> None:
    assert types_of("Data, cluster_manager,coordinating,ESS_COLD") == "ess,ess-master,ess-client,ess-cold"


def test_a_command_with_an_open_quote_is_refused() -> None:
    with pytest.raises(UsageError, match="cannot be parsed"):
        words_of("run 'now", "--host-command")


@pytest.mark.parametrize(
    ("saved", "problem"),
    [
        ('{"encoded":"YTpi",}', "invalid JSON on line 1"),
        ('{"encoded": ""}', "is empty"),
        ('{"encoded": "\uff39"}', "characters"),
    ],
)
def test_a_damaged_answer_with_an_api_key_is_refused(saved: str, problem: str) -> None:
    assert api_key_of(b'{"encoded": " YTpi "}', "key.json", "--api-key-file") == "YTpi"
    with pytest.raises(UsageError, match=problem):
        api_key_of(saved.encode(), "key.json", "--api-key-file")


def test_paths_begin_with_the_folder_of_the_user(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home/ops")
    assert expanded('"~/pw.txt"') == "/home/ops/pw.txt"
    assert expanded("~nobody-has-this-name/pw.txt") == "~nobody-has-this-name/pw.txt"
    assert expanded("certs/ca.pem") == "certs/ca.pem"
    assert home_named("~/lift") == Path("/home/ops/lift")
