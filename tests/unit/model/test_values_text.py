"""Tests for parsing lists, choices and paths from user input."""

from pathlib import Path

import pytest

from shardlift.cli.options.common import normalize_node_types, split_command_option
from shardlift.cli.options.tokens import parse_api_key
from shardlift.config.state_dir import resolve_state_dir
from shardlift.errors import UsageError
from shardlift.model import BreachAction, EngineKind, InstanceType, Leftovers, Strategy
from shardlift.model.values import Choice, parse_comma_list
from shardlift.model.values.names import find_similar_names
from shardlift.model.values.paths import expand_path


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
def test_list_parsing_strips_spaces_and_quotes(typed: object, parts: tuple[str, ...]) -> None:
    assert parse_comma_list(typed) == parts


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
        ("Pause", BreachAction.PAUSE),
    ],
)
def test_choice_ignores_case_and_separators(typed: str, choice: Choice) -> None:
    assert type(choice)(typed) is choice


@pytest.mark.parametrize("typed", ["", "inplac", "fast"])
def test_unknown_choice_is_rejected(typed: str) -> None:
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
def test_similar_names_are_suggested(typed: str, meant: list[str]) -> None:
    assert find_similar_names(typed, ["books", "log-eu", "log-us", "shop-ess-esn-2-1", "shop-ess-esn-21-1"]) == meant


def test_node_types_accept_css_and_engine_role_names() -> None:
    assert normalize_node_types("Data, cluster_manager,coordinating,ESS_COLD") == "ess,ess-master,ess-client,ess-cold"


def test_command_with_unclosed_quote_is_rejected() -> None:
    with pytest.raises(UsageError) as raised:
        split_command_option("run 'now", "--host-command")
    assert (raised.value.field, raised.value.value) == ("--host-command", "run 'now")


@pytest.mark.parametrize(
    "saved", ['{"encoded":"YTpi",}', '{"encoded": ""}', '{"encoded": "\uff39"}'], ids=["syntax", "empty", "non_ascii"]
)
def test_malformed_api_key_json_is_rejected(saved: str, wording) -> None:
    assert parse_api_key(b'{"encoded": " YTpi "}', "key.json", "--api-key-file") == "YTpi"
    with pytest.raises(UsageError) as raised:
        parse_api_key(saved.encode(), "key.json", "--api-key-file")
    assert raised.value.message == wording


def test_tilde_expands_to_home_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home/ops")
    assert expand_path('"~/pw.txt"') == "/home/ops/pw.txt"
    assert expand_path("~nobody-has-this-name/pw.txt") == "~nobody-has-this-name/pw.txt"
    assert expand_path("certs/ca.pem") == "certs/ca.pem"
    assert resolve_state_dir("~/lift") == Path("/home/ops/lift")
