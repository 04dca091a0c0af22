"""Tests that remedies carry their commands as structured data, from a rule to the API and the web UI."""

import ast
from pathlib import Path

import pytest

import shardlift
from shardlift.errors import DriverError
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise, get_commands, join_remedies, list_findings, read_remedy, split_at_commands
from shardlift.model import EngineKind, Wait, WaitKind
from shardlift.model.restore import RestoreReport
from shardlift.planning.restore.remedies import report_detached_index, report_missing_stream_template
from shardlift.server.native.schemas.tasks import WaitDocument

RETRY = "shardlift task retry shop"


def test_backticks_in_values_are_not_treated_as_commands():
    remedy = advise("fix {}, see `task approve`, then run `{}`", "`rm -rf /srv`", RETRY)
    assert remedy == f"fix `rm -rf /srv`, see `task approve`, then run `{RETRY}`"
    assert remedy.commands == (RETRY,)


def test_values_in_shardlift_command_are_quoted():
    remedy = advise("on {}, run `shardlift snapshot delete {} {}`", "node 1", "shop", "a; reboot")
    assert remedy.startswith("on node 1, run")
    assert remedy.commands == ("shardlift snapshot delete shop 'a; reboot'",)


@pytest.mark.slow
def test_commands_in_errors_and_wait_reasons_are_not_built_with_f_strings():
    packages = (
        "admission",
        "comparison/sandbox",
        "execution",
        "jobs",
        "planning",
        "reindex",
        "restores",
        "runner",
        "service",
        "simulator",
        "snapshots",
    )
    files = [file for package in packages for file in (Path(shardlift.__file__).parent / package).rglob("*.py")]
    dropping = [
        f"{file.name}:{node.lineno}"
        for file in files
        for node in ast.walk(ast.parse(file.read_text("utf-8")))
        if isinstance(node, ast.JoinedStr)
        and "`{}`" in "".join(part.value if isinstance(part, ast.Constant) else "{}" for part in node.values)
    ]
    assert len(files) > 100
    assert dropping == [], "use `advise`"


def test_wait_reason_lists_commands_from_evidence_and_actions():
    finalize = "shardlift task finalize shop"
    wait = Wait(WaitKind.HOP_BLOCKED, "an operator", {"cluster": "shop", "image": "3.4.0", "commands": [finalize]})
    assert WaitDocument.model_validate(wait).commands == [finalize, "shardlift check shop --to 3.4.0"]


def test_restore_report_lists_follow_up_requests():
    missing = (
        report_missing_stream_template("logs"),
        report_detached_index(".ds-logs-1", "logs", EngineKind.OPENSEARCH),
    )
    report = RestoreReport(missing=missing, warnings=(advise("run `{}`", RETRY),))
    assert [command.split(" {")[0] for command in report.commands] == [
        "PUT _index_template/logs",
        "POST _reindex",
        RETRY,
    ]


def test_explanation_omits_missing_remedy():
    assert DriverError("no space left").explanation == "no space left"
    assert get_commands(DriverError("it failed", remedy=advise("run `{}`", RETRY)).explanation) == (RETRY,)


def test_joining_remedies_deduplicates_commands():
    opening = request("POST {}/_open", "logs")
    joined = "first " + join_remedies("; ", (advise("send {}", opening), advise("run `{}`", RETRY), opening))
    assert get_commands(joined) == ("POST logs/_open", RETRY)


def test_commands_are_parsed_from_backticks_only_in_legacy_records():
    assert read_remedy({"remedy": f"run `{RETRY}`"}).commands == (RETRY,)
    assert read_remedy({"remedy": f"run `{RETRY}`", "commands": []}).commands == ()


def test_text_is_split_at_longest_matching_command():
    parts = split_at_commands(f"run `{RETRY} --watch`, or `{RETRY}`.", (RETRY, f"{RETRY} --watch"))
    assert list(parts) == [("run", False), (f"{RETRY} --watch", True), ("or", False), (RETRY, True)]


def test_error_commands_are_assigned_to_their_findings():
    error = {"findings": [{"remedy": f"run `{RETRY}`"}, {"remedy": "add a node"}], "commands": [RETRY]}
    assert [finding["commands"] for finding in list_findings(error)] == [[RETRY], []]


@pytest.mark.slow
def test_check_and_refused_upgrade_list_same_commands(books):
    arguments = ("books", "--to", "3.4", "--backup-check", "--json")
    (finding,) = (
        candidate for candidate in books("check", *arguments)[1]["findings"] if candidate["rule"] == "indices_backed_up"
    )
    assert finding["commands"] == ["shardlift snapshot create books"]
    assert books("upgrade", *arguments)[1]["commands"] == finding["commands"]


def test_findings_of_hop_keep_their_details() -> None:
    hop = {"findings": [{"remedy": "a", "details": []}, {"remedy": "b", "details": ["line"]}], "commands": []}
    assert [finding["details"] for finding in list_findings(hop)] == [[], ["line"]]
