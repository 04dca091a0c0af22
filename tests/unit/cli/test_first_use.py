"""Tests that the commands a new user is likely to try either work or suggest the correct command."""

import pytest


@pytest.mark.parametrize(
    ("word", "group"), [("rollback", "task"), ("approve", "task"), ("abort", "task"), ("adopt", "cluster")]
)
def test_subcommand_without_group_suggests_full_command(shardlift, word, group):
    code, _, err = shardlift(word, "shop")
    assert (code, f"`shardlift {group} {word} shop`" in err) == (2, True)


def test_upgrade_with_url_suggests_adopt_and_hides_password(shardlift):
    code, _, err = shardlift("upgrade", "https://admin:secret@127.0.0.1:1", "--to", "3.4")
    assert (code, "shardlift cluster adopt" in err, "secret" in err) == (4, True, False)


@pytest.mark.slow
def test_report_has_default_file_name(books, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    task = books("restart", "books", "--json")[1]
    code, report, _ = books("task", "report", "books", "--json")
    assert (code, report["file"]) == (0, f"books-{task['task_id'][:8]}.html")
    assert (tmp_path / report["file"]).read_text().startswith("<!doctype html>")


def test_strategy_name_is_accepted_without_separator(books):
    code, report, _ = books("check", "books", "--to", "3.4", "--strategy", "inplace", "--json")
    assert (code, report["plan"]["strategy"]) == (0, "in_place")
    assert books("check", "books", "--strategy", "inplac")[0] == 2


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        ("cluster adopt https://node-1:9200", "the name is missing"),
        ("upgrade books --version 3.4", "--to"),
        ("task retry", "shardlift task retry CLUSTER"),
        ("upgrade books --to 2.11", "would be a downgrade"),
    ],
)
def test_common_mistake_gets_a_specific_hint(books, words: str, hint: str):
    code, _, err = books(*words.split())
    assert (code != 0, hint in " ".join(err.split())) == (True, True), err
