"""Remedies carry their commands as data, from a rule to the API and the web UI."""

from __future__ import annotations

from shardlift.text.printed import request
from shardlift.text.remedy import advise, get_commands, join_remedies, list_findings, read_remedy, split_at_commands

RETRY = "shardlift task retry shop"


def test_only_the_template_marks_commands():
    remedy = advise("fix {}, see `task approve`, then run `{}`", "`rm -rf /srv`", RETRY)
    assert remedy == f"fix `rm -rf /srv`, see `task approve`, then run `{RETRY}`"
    assert remedy.commands == (RETRY,)


def test_joined_remedies_keep_their_commands_and_requests_once():
    opening = request("POST {}/_open", "logs")
    joined = "first " + join_remedies("; ", (advise("send {}", opening), advise("run `{}`", RETRY), opening))
    assert get_commands(joined) == ("POST logs/_open", RETRY)


def test_backticks_are_read_only_in_records_of_earlier_releases():
    assert read_remedy({"remedy": f"run `{RETRY}`"}).commands == (RETRY,)
    assert read_remedy({"remedy": f"run `{RETRY}`", "commands": []}).commands == ()


def test_text_is_split_at_the_longest_command():
    parts = split_at_commands(f"run `{RETRY} --watch`, or `{RETRY}`.", (RETRY, f"{RETRY} --watch"))
    assert list(parts) == [("run", False), (f"{RETRY} --watch", True), ("or", False), (RETRY, True)]


def test_pooled_commands_return_to_their_findings():
    error = {"findings": [{"remedy": f"run `{RETRY}`"}, {"remedy": "add a node"}], "commands": [RETRY]}
    assert [one["commands"] for one in list_findings(error)] == [[RETRY], []]


def test_a_check_and_a_refusal_list_the_same_command(books):
    arguments = ("books", "--to", "3.4", "--backup-check", "--json")
    (finding,) = (one for one in books("check", *arguments)[1]["findings"] if one["rule"] == "indices_backed_up")
    assert finding["commands"] == ["shardlift snapshot create books"]
    assert books("upgrade", *arguments)[1]["commands"] == finding["commands"]
