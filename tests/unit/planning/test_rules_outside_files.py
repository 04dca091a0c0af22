"""Tests for the warnings about a package's files outside the engine's home directory."""

from base64 import b64encode
from dataclasses import replace

import pytest

from shardlift.hosts.agent.home_files import parse_home_changes
from shardlift.hosts.agent.node import AgentResponse
from shardlift.model import Finding, HostReport
from shardlift.model.finding import Timing
from shardlift.planning.rules.home_files import engine_files_unchanged
from tests.support.clusters.observations import HOST, NAMES, make_rule_input

PATH = "/usr/lib/systemd/system/opensearch.service"
ORIGINAL = "[Service]\nPrivateTmp=true\n"
EDITED = f"{ORIGINAL}LimitMEMLOCK=infinity\nRestart=on-failure\n"
OFFERING = replace(HOST, offered=(HOST.installed.version,))


def format_unit_rows(edited: str, original: str = ORIGINAL, drop_ins: str = "") -> str:
    texts = "\t".join(b64encode(text.encode()).decode() for text in (edited, original, drop_ins))
    return f"outside_file\t{PATH}\tchanged\trestorable\nunit_texts\t{PATH}\t{texts}\n"


def find_warnings(rows: str, host: HostReport = OFFERING) -> list[Finding]:
    response = AgentResponse(f"total\t0\ntrust_store\tunchanged\n{rows}".encode())
    hosts = dict.fromkeys(NAMES, replace(host, home_changes=parse_home_changes(response)))
    return list(engine_files_unchanged(make_rule_input(hosts=hosts)))


CASES = {
    "added settings": format_unit_rows(EDITED),
    "deleted setting": format_unit_rows(EDITED.replace("PrivateTmp", "#PrivateTmp")),
    "no original": format_unit_rows(EDITED, original=""),
    "other files": "outside_file\t/etc/init.d/os\tchanged\tnone\noutside_file\t/usr/lib/a.conf\tdeleted\tkept\n",
}


@pytest.mark.parametrize("case", CASES)
def test_identical_hosts_get_one_warning(case: str, wording) -> None:
    (finding,) = find_warnings(CASES[case])
    assert "\n".join((finding.reason, finding.evidence, *finding.details, finding.remedy)) == wording


def test_unavailable_original_must_be_added_first() -> None:
    (finding,) = find_warnings(CASES["no original"], replace(HOST, offered=()))
    assert finding.commands[0] == "shardlift image add FILE"


def test_edits_that_a_drop_in_has_no_longer_hold_the_upgrade() -> None:
    (finding,) = find_warnings(format_unit_rows(EDITED, drop_ins=EDITED))
    assert (finding.timing, finding.commands) == (Timing.INFORMATION, ())


@pytest.mark.parametrize("value", ["KEYSTORE_PASSWORD=horse", "NAME=\x1b[2Jhorse"])
def test_password_and_control_character_are_not_printed(value: str) -> None:
    (finding,) = find_warnings(format_unit_rows(f"{EDITED}Environment={value}\n"))
    assert "horse" not in str(finding.as_dict())
    assert "Environment" in finding.remedy
