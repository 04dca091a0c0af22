"""Tests that the findings for a large cluster are condensed to fit on one screen."""

import json
from types import SimpleNamespace

import pytest

from shardlift.cli.connection.session import Session
from shardlift.cli.display.announcements import announce_warnings, select_new_warnings
from shardlift.cli.display.findings import add_findings, split_copyable_parts
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import make_stdout_console
from shardlift.messages.formatting import collapse_findings, merge_repeated_findings
from shardlift.model import Finding, StuckCopies
from shardlift.planning.advice.blocked_copies import report_stuck_copies
from shardlift.server.web.rendering import get_template_environment
from shardlift.summary.check_summary import build_check_verdict, list_other_warnings
from tests.support.clusters.observations import make_rule_input
from tests.support.clusters.samples import IMAGE, make_cluster
from tests.support.remedies.remedy_parser import extract_shell_commands, parse_remedy_options


def print_findings(findings) -> None:
    add_findings(OutputBuffer(make_stdout_console()), findings).print()


def make_finding(rule: str, subject: str, remedy: str = "free the disk") -> dict[str, object]:
    commands = [part for part, is_command in split_copyable_parts(remedy) if is_command]
    details = {"reason": f"{rule} fails", "evidence": "seen", "remedy": remedy, "commands": commands}
    return {"rule": rule, "severity": "block", "subject": subject, **details}


MANY_FINDINGS = [
    *(make_finding("index_compatible", f"logs-{at}", f"DELETE logs-{at}") for at in range(5000)),
    make_finding("java_available", "n1"),
    *(make_finding("disk_watermarks", f"n{at}") for at in range(500)),
]


def test_duplicate_findings_are_grouped_without_hiding_others(capsys) -> None:
    print_findings(MANY_FINDINGS)
    lines = capsys.readouterr().out.splitlines()
    assert lines[:5] == [
        "✗ index_compatible fails  [index_compatible]",
        "    logs-0, logs-1, logs-2, logs-3, logs-4 and 4995 more",
        "    Evidence: seen",
        "    For logs-0:",
        "      DELETE logs-0",
    ]
    assert [line for line in lines if line.startswith("✗")][1:] == [
        "✗ java_available fails  [java_available]",
        "✗ disk_watermarks fails  [disk_watermarks]",
    ]
    assert lines[-3:] == ["    n0, n1, n2, n3, n4 and 495 more", "    Evidence: seen", "    Free the disk"]


@pytest.mark.parametrize(
    ("evidence", "merged"),
    [
        ([("h1", "80 s"), ("h2", "82 s"), ("h3", "80 s")], ("h1, h2, h3", "h1, h3: 80 s; h2: 82 s")),
        ([("h1", "80 s"), ("h2", "80 s")], ("h1, h2", "80 s")),
        ([("h1, h2", "line 3"), ("h1, h2", "line 9")], ("h1, h2", "line 3; line 9")),
    ],
)
def test_warnings_for_several_hosts_are_merged_with_all_evidence(capsys, evidence, merged) -> None:
    findings = [make_finding("target_starts", host) | {"severity": "warn", "evidence": seen} for host, seen in evidence]
    print_findings(findings)
    assert capsys.readouterr().out.splitlines()[1:] == [
        f"    {merged[0]}",
        f"    Evidence: {merged[1]}",
        "    Free the disk",
    ]
    ((_, web_finding),) = list_other_warnings(make_cluster("p1", IMAGE, "logs"), map(Finding.from_dict, findings))
    assert (web_finding["subject"], web_finding["evidence"]) == merged


def test_small_finding_group_shows_each_remedy(capsys) -> None:
    print_findings(MANY_FINDINGS[:3])
    assert capsys.readouterr().out.splitlines()[3::5] == [f"      DELETE logs-{at}" for at in range(3)]


@pytest.mark.parametrize(
    "remedy",
    [
        'PUT a,b/_settings {"x": "} and {"} and PUT c/_settings {"y": {"z": null}}, and wait for green',
        "`shardlift reindex 'a b' --for opensearch:3.4.0` does; or PUT a/_block/write, if so; or DELETE %252a.",
        "choose another (`shardlift image list`), or POST _dangling/UUID?accept_data_loss=true: it imports",
    ],
)
def test_printed_remedy_commands_match_tested_commands(remedy: str, capsys, monkeypatch) -> None:
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("COLUMNS", "40")
    print_findings([make_finding("rule", "n1", remedy)])
    lines = [line.strip() for line in capsys.readouterr().out.splitlines() if line.startswith(" " * 6)]
    requests = [request for option in parse_remedy_options(remedy) for request in option.requests]
    assert lines == extract_shell_commands(remedy) + [
        f"{method} {path[1:]}" + (f" {json.dumps(body)}" if body else "") for method, path, body in requests
    ]


def test_verdict_counts_duplicate_findings_as_one_issue(wording) -> None:
    sentence = build_check_verdict(
        make_cluster("p1", IMAGE, "logs"), "go", [Finding(**fields) for fields in MANY_FINDINGS], ()
    ).sentence
    assert "3" in sentence.split()
    assert sentence == wording


def test_details_of_merged_findings_get_one_line_each(capsys) -> None:
    details = {"n1": ["first", "forged\n- line"], "n2": ["first", "second"]}
    print_findings([make_finding("a", node) | {"details": lines} for node, lines in details.items()])
    assert capsys.readouterr().out.splitlines()[3:6] == ["    - first", r"    - forged\n- line", "    - second"]


def test_web_ui_lists_details_as_text() -> None:
    finding = Finding.from_dict(make_finding("a", "n1") | {"details": ["<b>`x`"]})
    page = get_template_environment().from_string('{% import "parts.html" as parts %}{{ parts.evidence(finding) }}')
    assert "<li>&lt;b&gt;`x`</li>" in page.render(finding=finding.as_dict())


def test_merged_warnings_are_counted_once(capsys) -> None:
    findings = [make_finding("target_starts", node) | {"severity": "warn", "evidence": node} for node in ("n1", "n2")]
    announce_warnings(session := Session(), findings, "books")
    announce_warnings(session, findings, "books")
    output = capsys.readouterr().err
    assert (output.splitlines()[0], output.count("[target_starts]")) == ("1 warning:", 1)


def test_findings_about_the_same_nodes_keep_their_evidence_and_name_each_node_once(capsys) -> None:
    print_findings({**make_finding("hosts_ready", "h1, h2, h3"), "evidence": f"e{at}"} for at in range(9))
    assert capsys.readouterr().out.splitlines()[1:3] == [
        "    h1, h2, h3",
        "    Evidence: e0; e1; e2; e3; e4; e5; e6; e7; e8",
    ]


def test_overlapping_lists_of_nodes_name_each_node_once(capsys) -> None:
    print_findings(make_finding("hosts_ready", nodes) for nodes in ("h1, h2", "h2, h3", "h1, h3", "h1"))
    assert capsys.readouterr().out.splitlines()[1] == "    h1, h2, h3"


def make_warning(**fields: object) -> dict[str, object]:
    return make_finding("a", "n1") | {"severity": "warn"} | fields


def make_edits_warning(version: str, *edits: str) -> dict[str, object]:
    reason = f"edits for Elasticsearch {version}"
    return make_warning(reason=reason, evidence=version, details=edits, version=version, topic="configuration_edits")


def test_warnings_that_differ_only_in_the_version_are_shown_as_one(capsys) -> None:
    print_findings([make_edits_warning("8.19.21", "remove x", "merge"), make_edits_warning("9.5.3", "merge")])
    assert capsys.readouterr().out.splitlines() == [
        "! Edits for Elasticsearch 8.19.21 and 9.5.3  [a]",
        "    n1",
        "    Evidence: 8.19.21; 9.5.3",
        "    - 8.19.21: remove x",
        "    - merge",
        "    Free the disk",
    ]


@pytest.mark.parametrize("difference", [{"remedy": "wait"}, {"subject": "n2"}, {"severity": "block"}], ids=str)
def test_findings_for_two_versions_stay_apart_if_more_differs(difference) -> None:
    findings = [
        make_warning(reason="8.19.21 fails", version="8.19.21"),
        make_warning(reason="9.5.3 fails", version="9.5.3", **difference),
    ]
    assert len(merge_repeated_findings(findings)) == 2


@pytest.fixture
def terminal(monkeypatch) -> None:
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("COLUMNS", "80")


_MANY_DETAILS = [f"message {at}." for at in range(50)]


@pytest.mark.usefixtures("terminal")
@pytest.mark.parametrize(
    ("fields", "rest"), [({"details": _MANY_DETAILS}, "42 more"), ({"evidence": " ".join(_MANY_DETAILS)}, "the rest")]
)
def test_terminal_cuts_long_evidence_and_says_where_the_rest_is(capsys, fields, rest) -> None:
    print_findings([make_warning(**fields)])
    output = capsys.readouterr().out
    assert "message 49." not in output
    assert f"see --json for {rest}" in output


@pytest.mark.usefixtures("terminal")
@pytest.mark.parametrize(
    "finding",
    [
        make_edits_warning("9.5.3", *_MANY_DETAILS, "last"),
        make_warning(details=[*_MANY_DETAILS, "PUT last/_block/write"]),
        make_warning(evidence=" ".join([*_MANY_DETAILS, "`shardlift status last`"])),
        make_warning(severity="block", details=[*_MANY_DETAILS, "last"]),
    ],
    ids=["edits", "request", "command", "blocker"],
)
def test_terminal_never_cuts_blockers_or_text_to_copy(capsys, finding) -> None:
    print_findings([finding])
    assert "last" in capsys.readouterr().out


def test_piped_output_is_not_cut(capsys) -> None:
    print_findings([make_warning(details=_MANY_DETAILS)])
    assert "message 49." in capsys.readouterr().out


def warn_about_replicas(copies: dict[str, int]) -> list[dict[str, object]]:
    """Return the warnings about the canary's replicas, given their number for each index."""
    stuck = tuple(
        StuckCopies(index, "n1", "same_shard", False, count, tuple(range(count)), ()) for index, count in copies.items()
    )
    forecast = SimpleNamespace(stuck=stuck, unlisted_held=0, unlisted_kept=0, exhaustive=True)
    return [finding.as_dict() for finding in report_stuck_copies(make_rule_input(), forecast, canary="n1")]


def test_replicas_of_all_indices_are_one_warning_that_keeps_their_shards(capsys) -> None:
    print_findings(warn_about_replicas({"a": 2, "b": 2, "c": 1}))
    out = " ".join(capsys.readouterr().out.split())
    assert out.count("unassigned until you approve") == 1
    assert "a[0, 1] on n1, b[0, 1] on n1, c[0] on n1" in out


@pytest.mark.parametrize("subjects", [2, 9], ids=["merged", "collapsed"])
def test_count_of_one_finding_is_not_shown_as_the_total(subjects: int) -> None:
    findings = [make_finding("a", f"n{at}") | {"reason": "1 shard has no copy"} for at in range(subjects)]
    (merged,) = merge_repeated_findings(collapse_findings(findings))
    assert merged["reason"] == "1 shard has no copy, in each case"


def test_replica_warning_is_not_repeated_after_a_rollover() -> None:
    session = Session()
    select_new_warnings(session, warn_about_replicas({f"logs-{at}": 1 for at in range(9)}))
    assert select_new_warnings(session, warn_about_replicas({f"logs-{at}": 1 for at in range(1, 12)})) == []


@pytest.mark.parametrize(
    ("later", "is_new"),
    [
        ({"reason": "2.19.4 changes 2 defaults of this cluster", "remedy": "set both"}, False),
        ({"subject": "n2"}, False),
        ({"subject": "n2", "remedy": "fix n2"}, True),
        ({"reason": "3.4.0 changes 1 default of this cluster"}, True),
        ({"reason": "2.19.4 changes 1 default of a plugin"}, True),
    ],
    ids=["count", "subject", "subject and remedy", "version", "problem"],
)
def test_warning_is_announced_again_only_if_it_needs_another_action(later, is_new: bool) -> None:
    session, first = Session(), make_warning(reason="2.19.4 changes 1 default of this cluster")
    select_new_warnings(session, [first])
    assert bool(select_new_warnings(session, [first | later])) is is_new
