"""Tests that a remedy on a page names a field or a whole command, and never a bare command-line option."""

import re

import pytest

from shardlift.messages.remedy import Remedy
from shardlift.server.web.views.controls import LABELS, name_controls
from shardlift.summary.cluster_summary import create_finding_step
from tests.support.clusters.summaries import render_plain_text
from tests.support.remedies.sources import ROOT, collect_source_strings

# These modules write scripts, or serve only commands that the web UI does not have.
_NOT_ON_A_PAGE = (
    *("cli/", "config/", "demo/", "diagnosis/", "emulator/", "load_balancers/", "server/css/", "server/native/"),
    *("hosts/compose/docker.py", "hosts/compose/sandbox.py", "hosts/compose/variables.py", "model/containers.py"),
    *("planning/advice/host_commands.py", "service/clusters/hooks.py", "service/tasks/target_state.py"),
    *("server/web/routes/tasks.py", "server/web/views/controls.py", "simulator/clusters.py", "store/keys.py"),
    "trials/",
)
_OPTIONS = set(re.findall(r"--[a-z][a-z-]+", (ROOT.parents[1] / "docs/commands.md").read_text()))


@pytest.mark.parametrize(
    ("remedy", "expected"),
    [
        ("omit --canary", "clear “Canary”"),
        ("use --no-canary", "clear “Canary”"),
        ("Use --downtime, or add nodes", "Select “Full-cluster restart”, or add nodes"),
        ("restore with --rename 'restored-*'; or stop", "restore with “New names” set to 'restored-*'; or stop"),
        ("add --repository NAME for one", "use “Snapshot repository” for one"),
        ("or use `--ignore-rule hosts_ready`", "or use “Ignored rules” set to hosts_ready"),
        ("add --via 7.17.29, the latest", "run `shardlift upgrade CLUSTER --to VERSION --via 7.17.29`, the latest"),
        ("with --downtime --by-hand", "with `shardlift upgrade CLUSTER --to VERSION --downtime --by-hand`"),
    ],
)
def test_option_becomes_a_field_or_a_command(remedy, expected):
    assert name_controls(remedy) == expected


@pytest.mark.parametrize(
    "remedy",
    [
        "run `shardlift check books --to 3.4 --downtime`",
        Remedy("send curl --user me", ["curl --user me"]),
        "'--ssh' is not a valid name",
    ],
)
def test_commands_and_quoted_values_stay_as_they_are(remedy):
    assert name_controls(remedy) == remedy


def test_each_label_is_on_a_page():
    templates = "".join(file.read_text() for file in (ROOT / "server/web/templates").glob("*.html"))
    templates += (ROOT / "server/web/views/history.py").read_text()
    assert [label for label in LABELS if f'"{label}' not in templates] == []


@pytest.mark.slow
def test_no_message_keeps_a_bare_option():
    bare = []
    for path, string in collect_source_strings():
        is_prose = " " in string.text.strip() and not re.match(r"(shardlift|sudo|docker|systemctl) ", string.text)
        if is_prose:
            prose = re.sub(r"`[^`]*(`|$)", "", name_controls(string.text.replace("\0", "value")))
            if _OPTIONS.intersection(re.findall(r"(?<![\w-])--[a-z][a-z-]+", prose)):
                bare.append((str(path), string.text))
    assert [entry for entry in bare if not entry[0].startswith(_NOT_ON_A_PAGE)] == []


def test_step_names_the_control_in_its_remedy_but_not_in_its_evidence():
    finding = {"subject": "shop", "reason": "too small", "evidence": "it ran with --user", "remedy": "use --downtime"}

    step = create_finding_step(finding, with_evidence=True)

    assert render_plain_text(step.text) == "Evidence: it ran with --user. Select “Full-cluster restart”."
