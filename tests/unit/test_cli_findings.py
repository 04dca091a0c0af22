"""What a check prints about a large cluster fits on a screen."""

from __future__ import annotations

from shardlift.cli.display.output import print_findings
from shardlift.model import Finding
from shardlift.summary.of_check import verdict
from tests.support.clusters.samples import IMAGE, make_cluster


def found(rule: str, subject: str, remedy: str = "free the disk") -> dict[str, str]:
    said = {"reason": f"{rule} fails", "evidence": "seen", "remedy": remedy}
    return {"rule": rule, "severity": "block", "subject": subject, **said}


MANY = [
    *(found("index_compatible", f"logs-{at}", f"DELETE logs-{at}") for at in range(5000)),
    found("java_available", "n1"),
    *(found("disk_watermarks", f"n{at}") for at in range(500)),
]


def test_equal_findings_are_printed_once_and_hide_no_other(capsys) -> None:
    print_findings(MANY)
    lines = capsys.readouterr().out.splitlines()
    assert lines[::3] == [
        "block: index_compatible: logs-0, logs-1, logs-2, logs-3, logs-4 and 4995 more: index_compatible fails",
        "block: java_available: n1: java_available fails",
        "block: disk_watermarks: n0, n1, n2, n3, n4 and 495 more: disk_watermarks fails",
    ]
    assert lines[2] == "  remedy: for logs-0: DELETE logs-0 (--json has the others)"
    assert lines[8] == "  remedy: free the disk"


def test_a_few_keep_their_own_remedies(capsys) -> None:
    print_findings(MANY[:3])
    assert capsys.readouterr().out.splitlines()[2::3] == [f"  remedy: DELETE logs-{at}" for at in range(3)]


def test_the_verdict_counts_them_as_one_problem() -> None:
    said = verdict(make_cluster("p1", IMAGE, "logs"), "go", [Finding(**one) for one in MANY], ()).sentence
    assert said.endswith("Fix three things first")
